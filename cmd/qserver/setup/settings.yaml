# Settings for all nodes. The keys are the server's flags: see man qserver.
# After a change, run qserver init, and follow the steps that it prints.

# Flush acks to disk too, so that a power failure repeats no finished job.
#sync: always

# Record finished jobs for qserver history. Their arguments can be personal data, so limit how long they are kept.
#job-log: 1GiB
#job-log-age: 7d

#max-item-size: 16MiB
#memory: 256MiB
#drain: 30s
