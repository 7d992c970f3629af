# Alerts for qserver. Each has a runbook in docs/alerts.md.
groups:
  - name: qserver
    rules:
      - alert: QserverDown
        expr: up{job="qserver"} == 0 or qserver_recovering == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'qserver at {{ $labels.instance }} is unreachable or still starting'
          runbook: docs/alerts.md#qserverdown

      - alert: QserverNotWritable
        expr: qserver_writable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'qserver at {{ $labels.instance }} is rejecting enqueues'
          runbook: docs/alerts.md#qservernotwritable

      # Here and in QserverStuck the offset requires a full window of samples: a new leader has old messages, but no history.
      # Only their summaries look up the workers that wait for a store, so that these neither reset nor duplicate an alert.
      - alert: QserverNoWorker
        expr: |
          qserver_queue_messages{state="ready"} > 0
            unless ignoring (state) qserver_queue_waiting_consumers > 0
            unless ignoring (state) qserver_queue_working_consumers > 0
            unless ignoring (state) qserver_queue_groups_full == 1
            unless ignoring (state) increase(qserver_queue_delivered_total[5m]) > 0
            unless ignoring (state) max_over_time(qserver_queue_paused[5m]) == 1
            unless ignoring (state) max_over_time(qserver_queue_group_rate_limited[5m]) == 1
            and ignoring (state) qserver_queue_oldest_age_seconds > 300
            and ignoring (state) qserver_queue_delivered_total offset 5m
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            Queue {{ $labels.queue }} has {{ $value }} messages
            {{- range printf "sort_desc(qserver_queue_store_waiting_workers{job=%q,instance=%q,queue=%q} - 1)" $labels.job $labels.instance $labels.queue | query -}}
            , and {{ .Labels.worker }} {{ if .Value }}and {{ .Value }} more are{{ else }}is{{ end }} waiting for
            {{ if eq .Labels.store "database" }}the database{{ else if eq .Labels.store "redis" }}Redis{{ else }}the result backend{{ end }}
            {{- else }} and no worker{{ end }}
          runbook: docs/alerts.md#qservernoworker

      # A worker that polls and returns each job at once shows only in the deliveries. One that polls full groups does not show at all.
      # Rests of group_rate explain the lack of acks, unless workers have kept a job or have kept taking jobs.
      - alert: QserverStuck
        expr: |
          qserver_queue_messages{state="ready"} > 0
            and ignoring (state) (
              qserver_queue_waiting_consumers + qserver_queue_working_consumers > 0
              or increase(qserver_queue_delivered_total[5m]) > 0
              or qserver_queue_groups_full == 1
            )
            unless ignoring (state) increase(qserver_queue_acked_total[15m]) > 0
            unless ignoring (state) max_over_time(qserver_queue_paused[15m]) == 1
            unless ignoring (state) (
              max_over_time(qserver_queue_group_rate_limited[15m]) == 1
              unless ignoring (state) min_over_time(qserver_queue_messages{state="reserved"}[15m]) > 0
              unless (
                increase(qserver_queue_delivered_total[5m] offset 10m) > 0
                and increase(qserver_queue_delivered_total[10m]) > 0
              )
            )
            and ignoring (state) qserver_queue_oldest_age_seconds > 900
            and ignoring (state) qserver_queue_acked_total offset 15m
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            Queue {{ $labels.queue }} has {{ $value }} messages, but its workers ack none
            {{- range printf "sort_desc(qserver_queue_store_waiting_workers{job=%q,instance=%q,queue=%q} - 1)" $labels.job $labels.instance $labels.queue | query -}}
            , and {{ .Labels.worker }} {{ if .Value }}and {{ .Value }} more are{{ else }}is{{ end }} waiting for
            {{ if eq .Labels.store "database" }}the database{{ else if eq .Labels.store "redis" }}Redis{{ else }}the result backend{{ end }}
            {{- end }}
          runbook: docs/alerts.md#qserverstuck

      # The server decides whether a queue is failing: see docs/alerts.md#failing-queues.
      # The value is the failure rate, or 0 if the server exports none.
      - alert: QserverFailing
        expr: |
          (qserver_queue_failure_ratio or qserver_queue_failing * 0)
            and qserver_queue_failing == 1
            unless qserver_queue_paused == 1
        labels: {severity: critical}
        annotations:
          summary: 'Jobs in queue {{ $labels.queue }} are failing{{ if $value }}: {{ $value | humanizePercentage }} of recent attempts{{ end }}'
          runbook: docs/alerts.md#qserverfailing

      # A scrape without the see permission has only the number of failing job classes.
      - alert: QserverClassFailing
        expr: |
          (qserver_class_failing == 1 or ignoring (class) qserver_queue_failing_classes > 0)
            unless ignoring (class) qserver_queue_failing == 1
            unless ignoring (class) qserver_queue_paused == 1
        labels: {severity: warning}
        annotations:
          summary: '{{ or $labels.class "A job class" }} is failing in queue {{ $labels.queue }}'
          runbook: docs/alerts.md#qserverclassfailing

      # The window bridges the attempts, during which a group is not held. "for" is longer, so one short backoff in an old backlog does not count.
      - alert: QserverGroupsHeld
        expr: max_over_time(qserver_queue_oldest_held_seconds[5m]) > 300 unless qserver_queue_paused == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'A message in a held group of queue {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}'
          runbook: docs/alerts.md#qservergroupsheld

      - alert: QserverCallbacksWaiting
        expr: qserver_waiting_callbacks > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Callbacks of batches at {{ $labels.instance }} cannot be enqueued: {{ $value }}'
          runbook: docs/alerts.md#qservercallbackswaiting

      - alert: QserverEnqueuesRefused
        expr: increase(qserver_enqueues_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'qserver at {{ $labels.instance }} is refusing enqueues: {{ $labels.reason }}'
          runbook: docs/alerts.md#qserverenqueuesrefused

      - alert: QserverExpiring
        expr: time() - (qserver_last_expiry_timestamp_seconds > 0) < 900
        labels: {severity: warning}
        annotations:
          summary: 'Messages at {{ $labels.instance }} are expiring unprocessed'
          runbook: docs/alerts.md#qserverexpiring

      - alert: QserverUnsafeAcks
        expr: increase(qserver_unsafe_acks_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'A client of {{ $labels.instance }} is slowed, or repeats jobs, because it does not ack by receipt'
          runbook: docs/alerts.md#qserverunsafeacks

      - alert: QserverQueueStopped
        expr: qserver_unreadable{stopped_queue!=""} == 1
        labels: {severity: critical}
        annotations:
          summary: >-
            qserver at {{ $labels.instance }} cannot read queue {{ $labels.stopped_queue }}, and may need qserver repair
          runbook: docs/alerts.md#qserverqueuestopped

      - alert: QserverDamaged
        expr: qserver_damaged == 1 or qserver_unreadable{stopped_queue=""} == 1
        labels: {severity: warning}
        annotations:
          summary: 'qserver at {{ $labels.instance }} found corrupt or unreadable data'
          runbook: docs/alerts.md#qserverdamaged

      - alert: QserverOldMessages
        expr: qserver_queue_oldest_age_seconds > 3600 unless qserver_queue_paused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A message in queue {{ $labels.queue }} has been pending for {{ $value | humanizeDuration }}'
          runbook: docs/alerts.md#qserveroldmessages

      # Messages that died in the last 15 minutes, while the queue has dead letters. The counter misses deaths before its first sample, so the
      # second part compares the dead letters with those of 15 minutes ago.
      # A queue that was not there then had none; a server that did not lead then is left out.
      - alert: QserverDeadLetters
        expr: |
          (qserver_queue_messages{state="dead"} > 0) * 0
            + ignoring (state) group_left () (qserver_queue_died_total - min_over_time(qserver_queue_died_total[15m]))
            > 0
          or
          qserver_queue_messages{state="dead"}
            - (qserver_queue_messages{state="dead"} offset 15m or qserver_queue_messages{state="dead"} * 0)
            > 0
            and on (job, instance) qserver_queues offset 15m
        labels: {severity: warning}
        annotations:
          summary: 'Queue {{ $labels.queue }} has {{ $value }} new dead letters'
          runbook: docs/alerts.md#qserverdeadletters

      - alert: QserverPaused
        expr: qserver_queue_paused == 1 and ignoring (state) qserver_queue_messages{state="ready"} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'Queue {{ $labels.queue }} has been paused for an hour, and messages are waiting'
          runbook: docs/alerts.md#qserverpaused

      - alert: QserverDiskFull
        expr: predict_linear(qserver_disk_free_bytes[6h], 24 * 3600) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of qserver at {{ $labels.instance }} will be full within a day'
          runbook: docs/alerts.md#qserverdiskfull

      # A server measures its disk only while it writes, so this bridges short pauses between jobs.
      - alert: QserverDiskSlow
        expr: max_over_time(qserver_disk_slow[2m]) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of qserver at {{ $labels.instance }} is slow'
          runbook: docs/alerts.md#qserverdiskslow

      # Every node counts each change, so this takes the highest count. round undoes the extrapolation of increase.
      - alert: QserverLeaderChanges
        expr: round(max without (instance) (increase(qserver_unplanned_leader_changes_total[30m]))) >= 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The leader of the qserver cluster has changed unexpectedly {{ $value }} times in 30 minutes'
          description: 'Look for a lack of CPU time, slow disks and gaps in the network, or set -cluster-timeout to 2s or more.'
          runbook: docs/alerts.md#qserverleaderchanges

      - alert: QserverPairBroken
        expr: qserver_pair_problem == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The pair of qserver at {{ $labels.instance }} needs an operator: {{ $labels.cause }}'
          runbook: docs/alerts.md#qserverpairbroken

      - alert: QserverReplicaGone
        expr: qserver_replica_connected == 0 or qserver_master_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'qserver at {{ $labels.instance }} has lost {{ with $labels.replica }}its replica {{ . }}{{ else }}its master{{ end }}'
          runbook: docs/alerts.md#qserverreplicagone

      - alert: QserverReplicaBehind
        expr: qserver_replica_lag_records > 10000 unless qserver_replica_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Replica {{ $labels.replica }} of qserver at {{ $labels.instance }} lags by {{ $value }} records'
          runbook: docs/alerts.md#qserverreplicabehind

      # A replica of a quiet server can stall without ever lacking many records.
      - alert: QserverReplicaDelayed
        expr: qserver_replica_lag_seconds > 60 unless qserver_replica_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Replica {{ $labels.replica }} of qserver at {{ $labels.instance }} has been behind for {{ $value | humanizeDuration }}'
          runbook: docs/alerts.md#qserverreplicadelayed

      - alert: QserverCertificateExpiring
        expr: qserver_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: 'A certificate in -{{ $labels.flag }} of qserver at {{ $labels.instance }} expires within 14 days, or has expired'
          runbook: docs/alerts.md#qservercertificateexpiring

      - alert: QserverClockOffset
        expr: abs(qserver_clock_offset_seconds) >= 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The clock of server {{ $labels.server }} is off by {{ $value | humanizeDuration }}, as seen from {{ $labels.instance }}'
          runbook: docs/alerts.md#qserverclockoffset

      # A daily backup may be two hours late. abs keeps a time from a clock that was far ahead from silencing the alert.
      # A master does not know of the backups of its slaves, so a recent one on a connected slave counts for it too.
      # It must be newer than every master's, or it may be another shard's. The offset gives a master time to be scraped.
      # A slave belongs to the masters that have its labels. If none does, as with a label "pod", it belongs to the
      # master with its job, namespace and shard, provided that there is only one.
      - alert: QserverBackupsStopped
        expr: |
          abs(time() - (qserver_last_backup_timestamp_seconds != 0)) > 26 * 3600
            and (qserver_leads == 1 or qserver_master_connected == 1)
            unless ignoring (instance) (
              abs(time() - qserver_last_backup_timestamp_seconds) <= 26 * 3600 and qserver_master_connected == 1
                unless qserver_last_backup_timestamp_seconds offset 5m <= ignoring (instance) group_left ()
                  max without (instance) (qserver_last_backup_timestamp_seconds and qserver_leads == 1)
            )
            unless on (job, namespace, shard) (
              abs(time() - qserver_last_backup_timestamp_seconds) <= 26 * 3600 and qserver_master_connected == 1
                unless ignoring (instance) qserver_leads == 1
                unless on (job, namespace, shard) count by (job, namespace, shard) (qserver_leads == 1) > 1
                unless qserver_last_backup_timestamp_seconds offset 5m <= on (job, namespace, shard) group_left ()
                  max by (job, namespace, shard) (qserver_last_backup_timestamp_seconds and qserver_leads == 1)
            )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'qserver at {{ $labels.instance }} has no recent backup'
          runbook: docs/alerts.md#qserverbackupsstopped

      - alert: QserverReloadFailed
        expr: qserver_reload_failed == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'qserver at {{ $labels.instance }} failed to reload, so its previous users or certificates still apply'
          runbook: docs/alerts.md#qserverreloadfailed

      # Nodes differ during every rolling update, so this waits longer than one takes.
      - alert: QserverNodeDiffers
        expr: qserver_node_differs == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.server }} differs from the leader at {{ $labels.instance }} in {{ $labels.name }}{{ with $labels.value }}: {{ . }}, but {{ $labels.leader_value }} on the leader{{ end }}'
          description: 'The leader may be the outdated node, so run qserver init -node NODE -update on every node, with the current bundle. On Kubernetes, apply the current secrets.yaml and finish the rollout. If you do not use qserver init, correct the files or flags, and reload or restart.'
          runbook: docs/alerts.md#qservernodediffers

      # The last part is for Kubernetes, where a relay without a pod is no target.
      - alert: QserverOutboxStuck
        expr: |
          qserver_relay_stuck == 1 or up{job="qserver-relay"} == 0
            or (count by (job) (last_over_time(up{job="qserver-relay"}[1d])) unless on (job) up{job="qserver-relay"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The outbox relay{{ with $labels.instance }} at {{ . }}{{ end }} is stopped or stuck'
          runbook: docs/alerts.md#qserveroutboxstuck
