# Starting settings for all queues; none of them deletes a job. See docs/queues.md.
# qserver apply removes the settings that this file lacks, so keep your own here too.
queues:
  "*":
    # A failing job is retried for about 16 hours. Then it is kept as a dead letter.
    max_deliveries: 26
    backoff: double:5s..1h
    retry_position: back
