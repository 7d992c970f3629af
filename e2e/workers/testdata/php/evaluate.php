<?php

// A handler whose jobs are PHP code.
return fn (Qserver\Job $job) => eval($job->body);
