<?php

namespace App;

enum QueueName: string
{
    case Mail = 'mail';
}
