# Run by promtool test rules: each alert fires when it must, and does not in the cases that look alike.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a server that is gone
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="qserver"}', values: '1 1 0x10'}
    alert_rule_test:
      - {eval_time: 3m, alertname: QserverDown}
      - eval_time: 5m
        alertname: QserverDown
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: qserver}
            exp_annotations: {summary: 'qserver at a is unreachable or still starting', runbook: 'docs/alerts.md#qserverdown'}

  - name: a server that starts for long
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="qserver"}', values: '1x10'}
      - {series: 'qserver_recovering{instance="a", job="qserver"}', values: '1x10'}
    alert_rule_test:
      - {eval_time: 1m, alertname: QserverDown}
      - eval_time: 5m
        alertname: QserverDown
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: qserver}
            exp_annotations: {summary: 'qserver at a is unreachable or still starting', runbook: 'docs/alerts.md#qserverdown'}

  - name: a restart
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="qserver"}', values: '1 0 1x10'}
      - {series: 'qserver_recovering{instance="a", job="qserver"}', values: '0 _ 1 0x10'}
    alert_rule_test:
      - {eval_time: 2m, alertname: QserverDown}
      - {eval_time: 3m, alertname: QserverDown}
      - {eval_time: 10m, alertname: QserverDown}

  - name: a queue is failing on a server that exports no failure rate
    interval: 1m
    input_series:
      - {series: 'qserver_queue_failing{instance="a", queue="mail"}', values: '0 0 1x10 0x30'}
      - {series: 'qserver_queue_failing{instance="a", queue="paused"}', values: '1x40'}
      - {series: 'qserver_queue_paused{instance="a", queue="paused"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 1m, alertname: QserverFailing}
      - eval_time: 2m
        alertname: QserverFailing
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, queue: mail}
            exp_annotations: {summary: 'Jobs in queue mail are failing', runbook: 'docs/alerts.md#qserverfailing'}
      - {eval_time: 30m, alertname: QserverFailing}

  - name: one queue fails 40 % of its attempts, another 10 %, and a third one of two
    interval: 1m
    input_series:
      - {series: 'qserver_queue_failure_ratio{instance="a", queue="mail"}', values: '0 0.2 0.4x10 0.1x30'}
      - {series: 'qserver_queue_failing{instance="a", queue="mail"}', values: '0 0 1x10 0x30'}
      - {series: 'qserver_queue_failure_ratio{instance="a", queue="sms"}', values: '0.1x40'}
      - {series: 'qserver_queue_failing{instance="a", queue="sms"}', values: '0x40'}
      - {series: 'qserver_queue_failure_ratio{instance="a", queue="reports"}', values: '0.5x40'}
      - {series: 'qserver_queue_failing{instance="a", queue="reports"}', values: '0x40'}
    alert_rule_test:
      - {eval_time: 1m, alertname: QserverFailing}
      - eval_time: 5m
        alertname: QserverFailing
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, queue: mail}
            exp_annotations: {summary: 'Jobs in queue mail are failing: 40% of recent attempts', runbook: 'docs/alerts.md#qserverfailing'}
      - {eval_time: 30m, alertname: QserverFailing}

  - name: a job class fails, also in a queue that the scrape may not see, in a failing one and in a paused one
    interval: 1m
    input_series:
      - {series: 'qserver_class_failing{instance="a", queue="shop", class="ChargeCard"}', values: '0 0 1x10 0x30'}
      - {series: 'qserver_class_failing{instance="a", queue="shop", class="SendMail"}', values: '0x40'}
      - {series: 'qserver_queue_failing_classes{instance="a", queue="shop"}', values: '0 0 1x10 0x30'}
      - {series: 'qserver_queue_failing_classes{instance="a", queue="private"}', values: '0 0 2x10 0x30'}
      - {series: 'qserver_class_failing{instance="a", queue="failing", class="Sync"}', values: '1x40'}
      - {series: 'qserver_queue_failing{instance="a", queue="failing"}', values: '1x40'}
      - {series: 'qserver_class_failing{instance="a", queue="paused", class="Sync"}', values: '1x40'}
      - {series: 'qserver_queue_paused{instance="a", queue="paused"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 1m, alertname: QserverClassFailing}
      - eval_time: 2m
        alertname: QserverClassFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, queue: shop, class: ChargeCard}
            exp_annotations: {summary: 'ChargeCard is failing in queue shop', runbook: 'docs/alerts.md#qserverclassfailing'}
          - exp_labels: {severity: warning, instance: a, queue: private}
            exp_annotations: {summary: 'A job class is failing in queue private', runbook: 'docs/alerts.md#qserverclassfailing'}
      - {eval_time: 30m, alertname: QserverClassFailing}

  - name: a full queue or full memory refused an enqueue in the last 5 minutes
    interval: 1m
    input_series:
      - {series: 'qserver_enqueues_refused_total{instance="a", reason="memory"}', values: '0 0 3x40'}
    alert_rule_test:
      - {eval_time: 1m, alertname: QserverEnqueuesRefused}
      - eval_time: 2m
        alertname: QserverEnqueuesRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: memory}
            exp_annotations: {summary: 'qserver at a is refusing enqueues: memory', runbook: 'docs/alerts.md#qserverenqueuesrefused'}
      - {eval_time: 30m, alertname: QserverEnqueuesRefused}

  - name: a live message expired in the last 15 minutes
    interval: 1m
    input_series:
      - {series: 'qserver_last_expiry_timestamp_seconds{instance="a"}', values: '0 0 110x40'}
    alert_rule_test:
      - {eval_time: 1m, alertname: QserverExpiring}
      - eval_time: 2m
        alertname: QserverExpiring
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: 'Messages at a are expiring unprocessed', runbook: 'docs/alerts.md#qserverexpiring'}
      - {eval_time: 30m, alertname: QserverExpiring}

  - name: a client showed unsafe acks in the last 15 minutes
    interval: 1m
    input_series:
      - {series: 'qserver_unsafe_acks_total{instance="a"}', values: '0 0 1x40'}
    alert_rule_test:
      - {eval_time: 1m, alertname: QserverUnsafeAcks}
      - eval_time: 2m
        alertname: QserverUnsafeAcks
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: 'A client of a is slowed, or repeats jobs, because it does not ack by receipt', runbook: 'docs/alerts.md#qserverunsafeacks'}
      - {eval_time: 30m, alertname: QserverUnsafeAcks}

  - name: stored data could not be read
    interval: 1m
    input_series:
      - {series: 'qserver_damaged{instance="a"}', values: '0 0 1x10 0x30'}
    alert_rule_test:
      - {eval_time: 1m, alertname: QserverDamaged}
      - eval_time: 2m
        alertname: QserverDamaged
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: 'qserver at a found corrupt or unreadable data', runbook: 'docs/alerts.md#qserverdamaged'}
      - {eval_time: 30m, alertname: QserverDamaged}

  - name: a bad page stops a queue for five minutes
    interval: 1m
    input_series:
      - {series: 'qserver_unreadable{instance="a", stopped_queue="mail"}', values: '_ 1x5 stale'}
      - {series: 'qserver_unreadable{instance="b"}', values: '_ 1x5 stale'}
    alert_rule_test:
      - eval_time: 2m
        alertname: QserverQueueStopped
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, stopped_queue: mail}
            exp_annotations:
              summary: 'qserver at a cannot read queue mail, and may need qserver repair'
              runbook: 'docs/alerts.md#qserverqueuestopped'
      - {eval_time: 8m, alertname: QserverQueueStopped}
      - eval_time: 2m
        alertname: QserverDamaged
        exp_alerts:
          - exp_labels: {severity: warning, instance: b}
            exp_annotations: {summary: 'qserver at b found corrupt or unreadable data', runbook: 'docs/alerts.md#qserverdamaged'}

  - name: a full disk
    interval: 1m
    input_series:
      - {series: 'qserver_writable{instance="a", job="qserver"}', values: '1 0x10'}
    alert_rule_test:
      - {eval_time: 1m, alertname: QserverNotWritable}
      - eval_time: 3m
        alertname: QserverNotWritable
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: qserver}
            exp_annotations: {summary: 'qserver at a is rejecting enqueues', runbook: 'docs/alerts.md#qservernotwritable'}

  - name: a slave, which has no such metric
    interval: 1m
    input_series:
      - {series: 'qserver_leads{instance="a", job="qserver"}', values: '0x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: QserverNotWritable}

  - name: messages, and the last worker left
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '1x5 0x25'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '0+1x5 5x25'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QserverNoWorker}
      - eval_time: 20m
        alertname: QserverNoWorker
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages and no worker', runbook: 'docs/alerts.md#qservernoworker'}

  - name: messages of a queue that never had a worker
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 4m, alertname: QserverNoWorker}
      - eval_time: 8m
        alertname: QserverNoWorker
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages and no worker', runbook: 'docs/alerts.md#qservernoworker'}

  - name: workers that wait for a store come and go, and the alert keeps firing
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
      - {series: 'qserver_queue_store_waiting_workers{instance="a", job="qserver", queue="mail", store="database", worker="web-1:42"}', values: '_x10 1 stale _ 3 stale'}
      - {series: 'qserver_queue_store_waiting_workers{instance="a", job="qserver", queue="mail", store="redis", worker="web-2:7"}', values: '_x13 1 stale'}
      - {series: 'qserver_queue_store_waiting_workers{instance="a", job="qserver", queue="other", store="redis", worker="web-3:1"}', values: '1x30'}
    alert_rule_test:
      - eval_time: 10m
        alertname: QserverNoWorker
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages, and web-1:42 is waiting for the database', runbook: 'docs/alerts.md#qservernoworker'}
      - eval_time: 11m
        alertname: QserverNoWorker
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages and no worker', runbook: 'docs/alerts.md#qservernoworker'}
      - eval_time: 13m
        alertname: QserverNoWorker
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages, and web-1:42 and 2 more are waiting for the database, and web-2:7 is waiting for Redis', runbook: 'docs/alerts.md#qservernoworker'}

  - name: tasks that wait to store their results
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
      - {series: 'qserver_queue_store_waiting_workers{instance="a", job="qserver", queue="mail", store="results", worker="web-1:42"}', values: '1x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: QserverStuck
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages, but its workers ack none, and web-1:42 is waiting for the result backend', runbook: 'docs/alerts.md#qserverstuck'}

  - name: workers that poll full groups
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_groups_full{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverNoWorker}
      - eval_time: 20m
        alertname: QserverStuck
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages, but its workers ack none', runbook: 'docs/alerts.md#qserverstuck'}

  - name: a long rest, after which no worker comes
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_groups_full{instance="a", job="qserver", queue="mail"}', values: '1x20 0x9'}
      - {series: 'qserver_queue_group_rate_limited{instance="a", job="qserver", queue="mail"}', values: '1x20 0x9'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverStuck}
      - {eval_time: 24m, alertname: QserverNoWorker}
      - eval_time: 29m
        alertname: QserverNoWorker
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages and no worker', runbook: 'docs/alerts.md#qservernoworker'}

  - name: resting groups whose workers take jobs but ack none
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="reserved"}', values: '0x30'}
      - {series: 'qserver_queue_groups_full{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_group_rate_limited{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '0+1x30'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: QserverStuck
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages, but its workers ack none', runbook: 'docs/alerts.md#qserverstuck'}

  - name: a worker that hangs during a long rest
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="reserved"}', values: '1x30'}
      - {series: 'qserver_queue_groups_full{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_group_rate_limited{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: QserverStuck
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages, but its workers ack none', runbook: 'docs/alerts.md#qserverstuck'}

  - name: one slow job between long rests
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="reserved"}', values: '0x16 1x13'}
      - {series: 'qserver_queue_groups_full{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_group_rate_limited{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '0x16 1x13'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverStuck}
      - {eval_time: 29m, alertname: QserverStuck}

  - name: a held group whose retry runs and fails again
    interval: 1m
    input_series:
      - {series: 'qserver_queue_oldest_held_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x11 0 780+60x10'}
    alert_rule_test:
      - {eval_time: 14m, alertname: QserverGroupsHeld}
      - eval_time: 20m
        alertname: QserverGroupsHeld
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'A message in a held group of queue mail has waited for 20m 0s', runbook: 'docs/alerts.md#qservergroupsheld'}

  - name: callbacks that wait briefly, and then for long
    interval: 1m
    input_series:
      - {series: 'qserver_waiting_callbacks{instance="a", job="qserver"}', values: '3x8 0 25x20'}
    alert_rule_test:
      - {eval_time: 12m, alertname: QserverCallbacksWaiting}
      - eval_time: 20m
        alertname: QserverCallbacksWaiting
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver}
            exp_annotations: {summary: 'Callbacks of batches at a cannot be enqueued: 25', runbook: 'docs/alerts.md#qservercallbackswaiting'}

  - name: one short backoff in an old backlog
    interval: 1m
    input_series:
      - {series: 'qserver_queue_oldest_held_seconds{instance="a", job="qserver", queue="mail"}', values: '0 3600 0x20'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QserverGroupsHeld}
      - {eval_time: 12m, alertname: QserverGroupsHeld}

  - name: a worker that is busy with one long job
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '7x30'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverNoWorker}

  - name: workers that ask from time to time
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '0+1x30'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverNoWorker}

  - name: workers that wait for a limit of the queue
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '2x30'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '7x30'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverNoWorker}

  - name: a pause
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x30'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '7x30'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '1x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverNoWorker}

  - name: no messages, and no worker
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '0x30'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '7x30'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '0x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverNoWorker}

  - name: a worker that hangs
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x60'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '0x60'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '1x60'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '0+1x10 10x50'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x60'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 14m, alertname: QserverStuck}
      - eval_time: 40m
        alertname: QserverStuck
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages, but its workers ack none', runbook: 'docs/alerts.md#qserverstuck'}

  - name: workers that finish a message now and then
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x60'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '0x60'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '1x60'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '0+1x60'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x60'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 14m, alertname: QserverStuck}
      - {eval_time: 40m, alertname: QserverStuck}

  - name: a pause while a worker is busy
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x60'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '1x60'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '0x60'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '7x60'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x60'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '1x60'}
    alert_rule_test:
      - {eval_time: 14m, alertname: QserverStuck}
      - {eval_time: 40m, alertname: QserverStuck}

  - name: no worker at all
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x60'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '0x60'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '0x60'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '7x60'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x60'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 14m, alertname: QserverStuck}
      - {eval_time: 40m, alertname: QserverStuck}

  - name: a message that nobody finishes
    interval: 1m
    input_series:
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x80'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '0x80'}
    alert_rule_test:
      - {eval_time: 62m, alertname: QserverOldMessages}
      - eval_time: 70m
        alertname: QserverOldMessages
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'A message in queue mail has been pending for 1h 10m 0s', runbook: 'docs/alerts.md#qserveroldmessages'}

  - name: old messages of a paused queue
    interval: 1m
    input_series:
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x80'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '1x80'}
    alert_rule_test:
      - {eval_time: 70m, alertname: QserverOldMessages}

  - name: dead letters of a queue that had some
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="dead"}', values: '4x20 6x30'}
      - {series: 'qserver_queues{instance="a", job="qserver"}', values: '1x50'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverDeadLetters}
      - eval_time: 25m
        alertname: QserverDeadLetters
        exp_alerts:
          - exp_labels: {state: dead, severity: warning, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 2 new dead letters', runbook: 'docs/alerts.md#qserverdeadletters'}
      - {eval_time: 40m, alertname: QserverDeadLetters}

  - name: a first dead letter of a new queue
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="dead"}', values: '_x20 1x30'}
      - {series: 'qserver_queues{instance="a", job="qserver"}', values: '1x50'}
    alert_rule_test:
      - eval_time: 25m
        alertname: QserverDeadLetters
        exp_alerts:
          - exp_labels: {state: dead, severity: warning, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 1 new dead letters', runbook: 'docs/alerts.md#qserverdeadletters'}

  - name: old dead letters of a server that leads since now
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="dead"}', values: '_x20 4x30'}
      - {series: 'qserver_queues{instance="a", job="qserver"}', values: '_x20 1x30'}
    alert_rule_test:
      - {eval_time: 25m, alertname: QserverDeadLetters}
      - {eval_time: 40m, alertname: QserverDeadLetters}

  - name: dead letters that are redriven
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="dead"}', values: '4x20 1x30'}
      - {series: 'qserver_queues{instance="a", job="qserver"}', values: '1x50'}
    alert_rule_test:
      - {eval_time: 25m, alertname: QserverDeadLetters}

  - name: redriven messages that die again between two scrapes
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="dead"}', values: '4x50'}
      - {series: 'qserver_queue_died_total{instance="a", job="qserver", queue="mail"}', values: '4x20 8x30'}
      - {series: 'qserver_queues{instance="a", job="qserver"}', values: '1x50'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverDeadLetters}
      - {eval_time: 40m, alertname: QserverDeadLetters}
      - eval_time: 21m
        alertname: QserverDeadLetters
        exp_alerts:
          - exp_labels: {state: dead, severity: warning, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 4 new dead letters', runbook: 'docs/alerts.md#qserverdeadletters'}

  - name: redriven messages that die again after a restart
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="dead"}', values: '4x20 0 0 4x30'}
      - {series: 'qserver_queue_died_total{instance="a", job="qserver", queue="mail"}', values: '4x18 0x3 4x30'}
      - {series: 'qserver_queues{instance="a", job="qserver"}', values: '1x50'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverDeadLetters}
      - {eval_time: 22m, alertname: QserverDeadLetters}
      - {eval_time: 45m, alertname: QserverDeadLetters}
      - eval_time: 23m
        alertname: QserverDeadLetters
        exp_alerts:
          - exp_labels: {state: dead, severity: warning, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 4 new dead letters', runbook: 'docs/alerts.md#qserverdeadletters'}

  - name: messages that die just after a failover
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="dead"}', values: '_x20 4 4 6x30'}
      - {series: 'qserver_queue_died_total{instance="a", job="qserver", queue="mail"}', values: '_x20 0 0 2x30'}
      - {series: 'qserver_queues{instance="a", job="qserver"}', values: '_x20 1x30'}
    alert_rule_test:
      - {eval_time: 21m, alertname: QserverDeadLetters}
      - eval_time: 22m
        alertname: QserverDeadLetters
        exp_alerts:
          - exp_labels: {state: dead, severity: warning, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 2 new dead letters', runbook: 'docs/alerts.md#qserverdeadletters'}

  - name: a failover with five-minute jobs, whose worker hangs later
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '_x20 5x40'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '_x20 0x40'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '_x20 1x40'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '_x20 0x4 1x4 2x30'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '_x20 1200+60x40'}
    alert_rule_test:
      - {eval_time: 22m, alertname: QserverStuck}
      - {eval_time: 24m, alertname: QserverStuck}
      - {eval_time: 36m, alertname: QserverStuck}
      - eval_time: 47m
        alertname: QserverStuck
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages, but its workers ack none', runbook: 'docs/alerts.md#qserverstuck'}

  - name: the end of a long pause, with a worker that hangs
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '5x60'}
      - {series: 'qserver_queue_waiting_consumers{instance="a", job="qserver", queue="mail"}', values: '1x20 0x40'}
      - {series: 'qserver_queue_working_consumers{instance="a", job="qserver", queue="mail"}', values: '0x20 1x40'}
      - {series: 'qserver_queue_acked_total{instance="a", job="qserver", queue="mail"}', values: '7x60'}
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '1x20 0x40'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '0+60x60'}
    alert_rule_test:
      - {eval_time: 23m, alertname: QserverStuck}
      - {eval_time: 34m, alertname: QserverStuck}
      - eval_time: 38m
        alertname: QserverStuck
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages, but its workers ack none', runbook: 'docs/alerts.md#qserverstuck'}

  - name: a failover after which no worker returns
    interval: 1m
    input_series:
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '_x20 5x40'}
      - {series: 'qserver_queue_delivered_total{instance="a", job="qserver", queue="mail"}', values: '_x20 0x40'}
      - {series: 'qserver_queue_oldest_age_seconds{instance="a", job="qserver", queue="mail"}', values: '_x20 1200+60x40'}
    alert_rule_test:
      - {eval_time: 22m, alertname: QserverNoWorker}
      - {eval_time: 24m, alertname: QserverNoWorker}
      - eval_time: 27m
        alertname: QserverNoWorker
        exp_alerts:
          - exp_labels: {state: ready, severity: critical, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has 5 messages and no worker', runbook: 'docs/alerts.md#qservernoworker'}

  - name: a pause that was forgotten
    interval: 1m
    input_series:
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '1x80'}
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '3x80'}
    alert_rule_test:
      - {eval_time: 59m, alertname: QserverPaused}
      - eval_time: 61m
        alertname: QserverPaused
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver, queue: mail}
            exp_annotations: {summary: 'Queue mail has been paused for an hour, and messages are waiting', runbook: 'docs/alerts.md#qserverpaused'}

  - name: a pause of an empty queue
    interval: 1m
    input_series:
      - {series: 'qserver_queue_paused{instance="a", job="qserver", queue="mail"}', values: '1x80'}
      - {series: 'qserver_queue_messages{instance="a", job="qserver", queue="mail", state="ready"}', values: '0x80'}
    alert_rule_test:
      - {eval_time: 70m, alertname: QserverPaused}

  - name: a disk that loses 5 GB in an hour
    interval: 1m
    input_series:
      - {series: 'qserver_disk_free_bytes{instance="a", job="qserver"}', values: '100e9-83e6x420'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverDiskFull}
      - eval_time: 6h
        alertname: QserverDiskFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver}
            exp_annotations: {summary: 'The disk of qserver at a will be full within a day', runbook: 'docs/alerts.md#qserverdiskfull'}

  - name: a disk that loses 1 GB in an hour
    interval: 1m
    input_series:
      - {series: 'qserver_disk_free_bytes{instance="a", job="qserver"}', values: '100e9-16e6x420'}
    alert_rule_test:
      - {eval_time: 6h, alertname: QserverDiskFull}

  - name: a slave that is gone
    interval: 1m
    input_series:
      - {series: 'qserver_replica_connected{instance="a", job="qserver", replica="2"}', values: '1 0x10'}
    alert_rule_test:
      - {eval_time: 3m, alertname: QserverReplicaGone}
      - eval_time: 8m
        alertname: QserverReplicaGone
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver, replica: "2"}
            exp_annotations: {summary: 'qserver at a has lost its replica 2', runbook: 'docs/alerts.md#qserverreplicagone'}

  - name: a slave without its master
    interval: 1m
    input_series:
      - {series: 'qserver_master_connected{instance="a", job="qserver"}', values: '0x10'}
    alert_rule_test:
      - {eval_time: 3m, alertname: QserverReplicaGone}
      - eval_time: 8m
        alertname: QserverReplicaGone
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver}
            exp_annotations: {summary: 'qserver at a has lost its master', runbook: 'docs/alerts.md#qserverreplicagone'}

  - name: a slave that starts again
    interval: 1m
    input_series:
      - {series: 'qserver_replica_connected{instance="a", job="qserver", replica="2"}', values: '1 0 0 1x10'}
    alert_rule_test:
      - {eval_time: 3m, alertname: QserverReplicaGone}
      - {eval_time: 8m, alertname: QserverReplicaGone}

  - name: a slave that is too slow
    interval: 1m
    input_series:
      - {series: 'qserver_replica_connected{instance="a", job="qserver", replica="2"}', values: '1x20'}
      - {series: 'qserver_replica_lag_records{instance="a", job="qserver", replica="2"}', values: '0+5000x20'}
    alert_rule_test:
      - {eval_time: 7m, alertname: QserverReplicaBehind}
      - eval_time: 10m
        alertname: QserverReplicaBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver, replica: "2"}
            exp_annotations: {summary: 'Replica 2 of qserver at a lags by 50000 records', runbook: 'docs/alerts.md#qserverreplicabehind'}

  - name: a follower that stalls with few records missing
    interval: 1m
    input_series:
      - {series: 'qserver_replica_connected{instance="a", job="qserver", replica="b:7001"}', values: '1x20'}
      - {series: 'qserver_replica_lag_records{instance="a", job="qserver", replica="b:7001"}', values: '12x20'}
      - {series: 'qserver_replica_lag_seconds{instance="a", job="qserver", replica="b:7001"}', values: '0+60x10 0x9'}
      - {series: 'qserver_replica_connected{instance="a", job="qserver", replica="2"}', values: '0x20'}
      - {series: 'qserver_replica_lag_seconds{instance="a", job="qserver", replica="2"}', values: '0+60x20'}
    alert_rule_test:
      - {eval_time: 6m, alertname: QserverReplicaDelayed}
      - eval_time: 10m
        alertname: QserverReplicaDelayed
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver, replica: "b:7001"}
            exp_annotations: {summary: 'Replica b:7001 of qserver at a has been behind for 10m 0s', runbook: 'docs/alerts.md#qserverreplicadelayed'}
      - {eval_time: 12m, alertname: QserverReplicaDelayed}

  - name: a slave that catches up
    interval: 1m
    input_series:
      - {series: 'qserver_replica_connected{instance="a", job="qserver", replica="2"}', values: '1x20'}
      - {series: 'qserver_replica_lag_records{instance="a", job="qserver", replica="2"}', values: '50000 20000 0x18'}
    alert_rule_test:
      - {eval_time: 7m, alertname: QserverReplicaBehind}

  - name: a slave that is gone, which is another alert
    interval: 1m
    input_series:
      - {series: 'qserver_replica_connected{instance="a", job="qserver", replica="2"}', values: '0x20'}
      - {series: 'qserver_replica_lag_records{instance="a", job="qserver", replica="2"}', values: '50000x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: QserverReplicaBehind}

  - name: a certificate with 14 days and 5 minutes left
    interval: 1m
    input_series:
      - {series: 'qserver_certificate_expiry_timestamp_seconds{instance="a", job="qserver", flag="tls-cert"}', values: '1209900x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: QserverCertificateExpiring}
      - eval_time: 6m
        alertname: QserverCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver, flag: tls-cert}
            exp_annotations:
              summary: 'A certificate in -tls-cert of qserver at a expires within 14 days, or has expired'
              runbook: 'docs/alerts.md#qservercertificateexpiring'

  - name: one clock is behind, and another is within the tolerance
    interval: 1m
    input_series:
      - {series: 'qserver_clock_offset_seconds{instance="a", job="qserver", server="b"}', values: '-2x10'}
      - {series: 'qserver_clock_offset_seconds{instance="a", job="qserver", server="c"}', values: '0.9x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: QserverClockOffset}
      - eval_time: 6m
        alertname: QserverClockOffset
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver, server: b}
            exp_annotations:
              summary: 'The clock of server b is off by 2s, as seen from a'
              runbook: 'docs/alerts.md#qserverclockoffset'

  # The tests start at the Unix time 0, so earlier backups have negative times.
  - name: the backups of cluster a and b stop, and those of shard c continue
    interval: 5m
    input_series:
      - {series: 'qserver_last_backup_timestamp_seconds{instance="a", job="qserver"}', values: '-93000x10'}
      - {series: 'qserver_leads{instance="a", job="qserver"}', values: '1 0x9'}
      - {series: 'qserver_last_backup_timestamp_seconds{instance="b", job="qserver"}', values: '-93000x10'}
      - {series: 'qserver_leads{instance="b", job="qserver"}', values: '0 1x9'}
      - {series: 'qserver_last_backup_timestamp_seconds{instance="c", job="qserver"}', values: '0+300x10'}
      - {series: 'qserver_leads{instance="c", job="qserver"}', values: '1x10'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverBackupsStopped}
      - eval_time: 30m
        alertname: QserverBackupsStopped
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, job: qserver}
            exp_annotations:
              summary: 'qserver at b has no recent backup'
              runbook: 'docs/alerts.md#qserverbackupsstopped'

  - name: backups have moved to a slave, which later loses its master
    interval: 5m
    input_series:
      - {series: 'qserver_last_backup_timestamp_seconds{instance="a", job="qserver"}', values: '-100000x10'}
      - {series: 'qserver_leads{instance="a", job="qserver"}', values: '1x10'}
      - {series: 'qserver_last_backup_timestamp_seconds{instance="b", job="qserver"}', values: '0+300x10'}
      - {series: 'qserver_master_connected{instance="b", job="qserver"}', values: '1x4 0x5'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QserverBackupsStopped}
      - eval_time: 45m
        alertname: QserverBackupsStopped
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver}
            exp_annotations:
              summary: 'qserver at a has no recent backup'
              runbook: 'docs/alerts.md#qserverbackupsstopped'

  - name: the backups of a stop, and slave c only repeats those of its master b, even if it is scraped first
    interval: 5m
    input_series:
      - {series: 'qserver_last_backup_timestamp_seconds{instance="a", job="qserver"}', values: '-100000x10'}
      - {series: 'qserver_leads{instance="a", job="qserver"}', values: '1x10'}
      - {series: 'qserver_last_backup_timestamp_seconds{instance="b", job="qserver"}', values: '-600x5 1490x4'}
      - {series: 'qserver_leads{instance="b", job="qserver"}', values: '1x10'}
      - {series: 'qserver_last_backup_timestamp_seconds{instance="c", job="qserver"}', values: '-600x4 1490x5'}
      - {series: 'qserver_master_connected{instance="c", job="qserver"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 30m
        alertname: QserverBackupsStopped
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver}
            exp_annotations:
              summary: 'qserver at a has no recent backup'
              runbook: 'docs/alerts.md#qserverbackupsstopped'

  - name: every target has a label of its own, and only shard 1 is backed up, from its slave
    interval: 5m
    input_series:
      - {series: 'qserver_last_backup_timestamp_seconds{instance="a", job="qserver", pod="a", shard="1"}', values: '-100000x10'}
      - {series: 'qserver_leads{instance="a", job="qserver", pod="a", shard="1"}', values: '1x10'}
      - {series: 'qserver_last_backup_timestamp_seconds{instance="b", job="qserver", pod="b", shard="1"}', values: '0+300x10'}
      - {series: 'qserver_master_connected{instance="b", job="qserver", pod="b", shard="1"}', values: '1x10'}
      - {series: 'qserver_last_backup_timestamp_seconds{instance="c", job="qserver", pod="c", shard="2"}', values: '-100000x10'}
      - {series: 'qserver_leads{instance="c", job="qserver", pod="c", shard="2"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 30m
        alertname: QserverBackupsStopped
        exp_alerts:
          - exp_labels: {severity: warning, instance: c, job: qserver, pod: c, shard: '2'}
            exp_annotations:
              summary: 'qserver at c has no recent backup'
              runbook: 'docs/alerts.md#qserverbackupsstopped'

  - name: a label of another name groups the servers, and only one group is backed up, from its slave
    interval: 5m
    input_series:
      - {series: 'qserver_last_backup_timestamp_seconds{instance="a", job="qserver", team="1"}', values: '-100000x10'}
      - {series: 'qserver_leads{instance="a", job="qserver", team="1"}', values: '1x10'}
      - {series: 'qserver_last_backup_timestamp_seconds{instance="b", job="qserver", team="1"}', values: '0+300x10'}
      - {series: 'qserver_master_connected{instance="b", job="qserver", team="1"}', values: '1x10'}
      - {series: 'qserver_last_backup_timestamp_seconds{instance="c", job="qserver", team="2"}', values: '-100000x10'}
      - {series: 'qserver_leads{instance="c", job="qserver", team="2"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 30m
        alertname: QserverBackupsStopped
        exp_alerts:
          - exp_labels: {severity: warning, instance: c, job: qserver, team: '2'}
            exp_annotations:
              summary: 'qserver at c has no recent backup'
              runbook: 'docs/alerts.md#qserverbackupsstopped'

  - name: every target has a label of its own, so nothing tells which of two masters the backed-up slave follows
    interval: 5m
    input_series:
      - {series: 'qserver_last_backup_timestamp_seconds{instance="a", job="qserver", pod="a"}', values: '-100000x10'}
      - {series: 'qserver_leads{instance="a", job="qserver", pod="a"}', values: '1x10'}
      - {series: 'qserver_last_backup_timestamp_seconds{instance="b", job="qserver", pod="b"}', values: '0+300x10'}
      - {series: 'qserver_master_connected{instance="b", job="qserver", pod="b"}', values: '1x10'}
      - {series: 'qserver_last_backup_timestamp_seconds{instance="c", job="qserver", pod="c"}', values: '0x10'}
      - {series: 'qserver_leads{instance="c", job="qserver", pod="c"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 30m
        alertname: QserverBackupsStopped
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver, pod: a}
            exp_annotations:
              summary: 'qserver at a has no recent backup'
              runbook: 'docs/alerts.md#qserverbackupsstopped'

  - name: the last backup was dated by a clock that was a year ahead
    interval: 5m
    input_series:
      - {series: 'qserver_last_backup_timestamp_seconds{instance="a", job="qserver"}', values: '31536000x10'}
      - {series: 'qserver_leads{instance="a", job="qserver"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 20m
        alertname: QserverBackupsStopped
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver}
            exp_annotations:
              summary: 'qserver at a has no recent backup'
              runbook: 'docs/alerts.md#qserverbackupsstopped'

  - name: the disk of a stays slow across a pause between jobs, whereas that of b is slow only briefly
    interval: 1m
    input_series:
      - {series: 'qserver_disk_slow{instance="a", job="qserver"}', values: '0 1 1 0 1 1 1 0x5'}
      - {series: 'qserver_disk_slow{instance="b", job="qserver"}', values: '0 1 1 0x9'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QserverDiskSlow}
      - eval_time: 6m
        alertname: QserverDiskSlow
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver}
            exp_annotations:
              summary: 'The disk of qserver at a is slow'
              runbook: 'docs/alerts.md#qserverdiskslow'
      - {eval_time: 9m, alertname: QserverDiskSlow}

  - name: one cluster loses its leader three times, and the other twice, besides planned transfers
    interval: 1m
    input_series:
      - {series: 'qserver_unplanned_leader_changes_total{instance="a", job="qserver"}', values: '0 0 1 2 3x40'}
      - {series: 'qserver_unplanned_leader_changes_total{instance="b", job="qserver"}', values: '7 7 8 9 0x40'}
      - {series: 'qserver_unplanned_leader_changes_total{instance="c", job="other"}', values: '0 2x43'}
      - {series: 'qserver_unplanned_leader_changes_total{instance="d", job="other"}', values: '0 2x43'}
      - {series: 'qserver_leader_changes_total{instance="c", job="other"}', values: '0+2x44'}
    alert_rule_test:
      - {eval_time: 6m, alertname: QserverLeaderChanges}
      - eval_time: 20m
        alertname: QserverLeaderChanges
        exp_alerts:
          - exp_labels: {severity: warning, job: qserver}
            exp_annotations:
              summary: 'The leader of the qserver cluster has changed unexpectedly 3 times in 30 minutes'
              description: 'Look for a lack of CPU time, slow disks and gaps in the network, or set -cluster-timeout to 2s or more.'
              runbook: 'docs/alerts.md#qserverleaderchanges'
      - {eval_time: 33m, alertname: QserverLeaderChanges}

  - name: one pair has no master during a swap, and the other keeps two
    interval: 1m
    input_series:
      - {series: 'qserver_pair_problem{instance="a", cause="no_master"}', values: '1 stale'}
      - {series: 'qserver_pair_problem{instance="c", cause="two_masters"}', values: '1x3 stale'}
    alert_rule_test:
      - eval_time: 2m
        alertname: QserverPairBroken
        exp_alerts:
          - exp_labels: {severity: critical, instance: c, cause: two_masters}
            exp_annotations:
              summary: 'The pair of qserver at c needs an operator: two_masters'
              runbook: 'docs/alerts.md#qserverpairbroken'
      - {eval_time: 5m, alertname: QserverPairBroken}

  - name: a relay is stuck, then down, then healthy, and then loses its pod
    interval: 1m
    input_series:
      - {series: 'qserver_relay_stuck{instance="a", job="qserver-relay"}', values: '0 1x2 stale _x1 _ 0 0 stale'}
      - {series: 'up{instance="a", job="qserver-relay"}', values: '1x3 0x2 1 1 stale'}
    alert_rule_test:
      - eval_time: 3m
        alertname: QserverOutboxStuck
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: qserver-relay}
            exp_annotations:
              summary: 'The outbox relay at a is stopped or stuck'
              runbook: 'docs/alerts.md#qserveroutboxstuck'
      - eval_time: 6m
        alertname: QserverOutboxStuck
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: qserver-relay}
            exp_annotations:
              summary: 'The outbox relay at a is stopped or stuck'
              runbook: 'docs/alerts.md#qserveroutboxstuck'
      - {eval_time: 8m, alertname: QserverOutboxStuck}
      - eval_time: 11m
        alertname: QserverOutboxStuck
        exp_alerts:
          - exp_labels: {severity: critical, job: qserver-relay}
            exp_annotations:
              summary: 'The outbox relay is stopped or stuck'
              runbook: 'docs/alerts.md#qserveroutboxstuck'

  - name: a reload fails, and a later one succeeds
    interval: 1m
    input_series:
      - {series: 'qserver_reload_failed{instance="a", job="qserver"}', values: '0 1x3 0'}
    alert_rule_test:
      - eval_time: 4m
        alertname: QserverReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver}
            exp_annotations:
              summary: 'qserver at a failed to reload, so its previous users or certificates still apply'
              runbook: 'docs/alerts.md#qserverreloadfailed'
      - {eval_time: 5m, alertname: QserverReloadFailed}

  - name: node b keeps other users and settings, whereas node c differs only during a rolling update
    interval: 1m
    input_series:
      - {series: 'qserver_node_differs{instance="a", job="qserver", server="b", name="users"}', values: '1x20'}
      - {series: 'qserver_node_differs{instance="a", job="qserver", server="b", name="sync", value="enqueue", leader_value="always"}', values: '1x20'}
      - {series: 'qserver_node_differs{instance="a", job="qserver", server="c", name="users"}', values: '1x10 stale'}
    alert_rule_test:
      - {eval_time: 10m, alertname: QserverNodeDiffers}
      - eval_time: 16m
        alertname: QserverNodeDiffers
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: qserver, server: b, name: users}
            exp_annotations:
              summary: 'Node b differs from the leader at a in users'
              description: &remedy 'The leader may be the outdated node, so run qserver init -node NODE -update on every node, with the current bundle. On Kubernetes, apply the current secrets.yaml and finish the rollout. If you do not use qserver init, correct the files or flags, and reload or restart.'
              runbook: 'docs/alerts.md#qservernodediffers'
          - exp_labels: {severity: warning, instance: a, job: qserver, server: b, name: sync, value: enqueue, leader_value: always}
            exp_annotations:
              summary: 'Node b differs from the leader at a in sync: enqueue, but always on the leader'
              description: *remedy
              runbook: 'docs/alerts.md#qservernodediffers'
