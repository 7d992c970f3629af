openapi: 3.1.0
info:
  title: qserver
  version: "1"
  description: |
    The qserver HTTP API, for administration tools and scripts. Producers and workers normally use the memcached protocol.

    Queue names may contain arbitrary bytes, so percent-encode them in paths: the queue `a/b` is `/api/v1/queues/a%2Fb`. Many clients
    normalize `.` and `..` in paths. For queues with these names, use the query form: `/api/v1/queue?name=..` or
    `/api/v1/queue/messages?name=..`.

    Fields ending in `_ms` are durations in milliseconds, unless they are described as Unix timestamps (Unix ms).
    Later versions may add fields. Existing fields keep their names and meanings.

    Each summary ends with the permission required on the queue. Lists omit entries that the user is not permitted to see.
servers:
  - url: http://127.0.0.1:1978
security:
  - basic: []
  - token: []
paths:
  /healthz:
    get: {summary: "Liveness check (no authentication)", security: [], responses: {"200": {$ref: "#/components/responses/Health"}}}
  /readyz:
    get:
      summary: "Readiness check; a 503 response gives the reason (no authentication)"
      security: []
      parameters:
        - name: for
          in: query
          schema: {enum: [workers, restart, leader]}
          description: "workers: also ready while only enqueues are refused; restart: the same, but a cluster follower must have caught up and have free space; leader: as workers, but a cluster node must be the leader"
      responses: {"200": {$ref: "#/components/responses/Health"}, "503": {$ref: "#/components/responses/Health"}, default: {$ref: "#/components/responses/Error"}}
  /metrics:
    get:
      summary: "Get Prometheus metrics (requires count)"
      parameters: [{name: queue, in: query, schema: {type: string}, description: "a regular expression; adds per-queue metrics for queues whose entire name matches, and with see those of their job classes"}]
      responses: {"200": {description: metrics, content: {text/plain: {schema: {type: string}}}}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/openapi.yaml:
    get: {summary: "Get this OpenAPI spec", responses: {"200": {description: "OpenAPI 3.1", content: {application/yaml: {schema: {type: string}}}}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/me:
    get: {summary: "Get the current user and their permissions", responses: {"200": {$ref: "#/components/responses/Me"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/status:
    get: {summary: "Get server and storage status (requires count)", responses: {"200": {$ref: "#/components/responses/Status"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/summary:
    get: {summary: "Get totals and current problems, most severe first (requires count)", responses: {"200": {$ref: "#/components/responses/Summary"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/queues:
    get:
      summary: "List queues (requires count)"
      parameters:
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/after"}
        - {name: prefix, in: query, schema: {type: string}, description: "name prefix"}
        - {name: counted, in: query, schema: {type: string}, description: "set in next: long listings reuse total and matching of their first page"}
        - {name: filter, in: query, schema: {type: string}, description: "case-insensitive substring of the name"}
        - name: sort
          in: query
          schema: {enum: [name, trouble, ready, reserved, delayed, retrying, dead, bytes, age, in, out, failure_rate, workers], default: name}
        - {name: order, in: query, schema: {enum: [asc, desc]}, description: "defaults to asc for names and desc for numbers"}
      responses: {"200": {$ref: "#/components/responses/Queues"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}:
    parameters: [{$ref: "#/components/parameters/name"}]
    get: {summary: "Get a queue (requires count)", responses: {"200": {$ref: "#/components/responses/Queue"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/queues/{name}/settings:
    parameters: [{$ref: "#/components/parameters/name"}]
    get: {summary: "Get a queue's effective settings (requires count)", responses: {"200": {$ref: "#/components/responses/Settings"}, default: {$ref: "#/components/responses/Error"}}}
    patch:
      summary: "Update a queue's settings; null unsets a value (requires maintain)"
      requestBody: {$ref: "#/components/requestBodies/Settings"}
      responses: {"200": {$ref: "#/components/responses/Settings"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/pause:
    parameters: [{$ref: "#/components/parameters/name"}]
    post:
      summary: "Pause a queue (requires maintain)"
      requestBody: {$ref: "#/components/requestBodies/Pause"}
      responses: {"200": {$ref: "#/components/responses/Queue"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/resume:
    parameters: [{$ref: "#/components/parameters/name"}]
    post: {summary: "Resume a queue (requires maintain)", responses: {"200": {$ref: "#/components/responses/Queue"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/queues/{name}/messages:
    parameters: [{$ref: "#/components/parameters/name"}]
    get:
      summary: "List messages without reserving them (requires see)"
      description: |
        Each page scans a limited number of messages, so an empty page may still have a `next` link.
        `searched` is the number of messages scanned.
      parameters:
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/after"}
        - {$ref: "#/components/parameters/state"}
        - {$ref: "#/components/parameters/text"}
        - {$ref: "#/components/parameters/class"}
        - {$ref: "#/components/parameters/search"}
        - {$ref: "#/components/parameters/ignoreCase"}
        - {$ref: "#/components/parameters/error"}
        - {$ref: "#/components/parameters/ids"}
        - {$ref: "#/components/parameters/failedUntil"}
        - {$ref: "#/components/parameters/group"}
        - {$ref: "#/components/parameters/batchFilter"}
      responses: {"200": {$ref: "#/components/responses/Messages"}, default: {$ref: "#/components/responses/Error"}}
    post:
      summary: "Enqueue messages (requires put)"
      description: |
        Send a stream as application/x-ndjson, one message per line. If a line is invalid, the response identifies it and lists the
        `ids` of the preceding messages, which remain stored. The status is 400 for a body over -max-item-size, and for a queue name that
        memcached clients cannot address (see -key-options). The response to a stream, even an empty one, states that size in bytes
        in the header Qserver-Max-Item-Size.
      requestBody:
        content:
          application/json: {schema: {$ref: "#/components/schemas/NewMessage"}}
          application/x-ndjson: {schema: {$ref: "#/components/schemas/NewMessage"}}
      responses: {"200": {$ref: "#/components/responses/IDs"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/count:
    parameters: [{$ref: "#/components/parameters/name"}]
    get:
      summary: "Count the messages that an action with the same filter would affect (requires count)"
      description: "Without the permission see, state is the only selector, and the response has only count and states."
      parameters:
        - {$ref: "#/components/parameters/state"}
        - {$ref: "#/components/parameters/text"}
        - {$ref: "#/components/parameters/class"}
        - {$ref: "#/components/parameters/search"}
        - {$ref: "#/components/parameters/ignoreCase"}
        - {$ref: "#/components/parameters/error"}
        - {$ref: "#/components/parameters/ids"}
        - {$ref: "#/components/parameters/failedUntil"}
        - {$ref: "#/components/parameters/group"}
        - {$ref: "#/components/parameters/batchFilter"}
        - {name: classes, in: query, description: "true: also count each job class", schema: {type: boolean}}
        - {name: redrive, in: query, description: "true: count as a redrive or move does, which omits expired dead letters unless error or id selects them", schema: {type: boolean}}
        - {name: select, in: query, description: "true: also return a selection for an action", schema: {type: boolean}}
        - {name: preview, in: query, description: "true: also return states and samples", schema: {type: boolean}}
        - {name: progress, in: query, description: "true: a slow count responds with NDJSON. Each line is a CountProgress, except the last, which is a Count or an Error", schema: {type: boolean}}
      responses: {"200": {$ref: "#/components/responses/Count"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/messages/{id}:
    parameters: [{$ref: "#/components/parameters/name"}, {$ref: "#/components/parameters/id"}, {$ref: "#/components/parameters/group"}]
    get: {summary: "Get a message in any state (requires see)", responses: {"200": {$ref: "#/components/responses/Message"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/queues/{name}/messages/{id}/body:
    parameters: [{$ref: "#/components/parameters/name"}, {$ref: "#/components/parameters/id"}, {$ref: "#/components/parameters/group"}]
    get:
      summary: "Download the raw message body (requires see)"
      responses: {"200": {description: the body, content: {application/octet-stream: {}}}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/take:
    parameters: [{$ref: "#/components/parameters/name"}]
    post:
      summary: "Reserve messages (requires take)"
      description: "Acknowledge each message with its receipt; otherwise it is redelivered when its lease expires."
      requestBody: {content: {application/json: {schema: {$ref: "#/components/schemas/Take"}}}}
      responses: {"200": {$ref: "#/components/responses/Taken"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/import-check:
    parameters: [{$ref: "#/components/parameters/name"}]
    post:
      summary: "Find a backup's missing messages (requires put)"
      description: "qserver import sends this before it enqueues. It changes nothing, but a server that takes no enqueues refuses it."
      requestBody: {required: true, content: {application/x-ndjson: {schema: {$ref: "#/components/schemas/ImportCheck"}}}}
      responses:
        "200": {description: "one result for each message", content: {application/json: {schema: {$ref: "#/components/schemas/ImportChecked"}}}}
        default: {$ref: "#/components/responses/Error"}
  /api/v1/queues/{name}/ack:
    parameters: [{$ref: "#/components/parameters/name"}]
    post:
      summary: "Acknowledge reserved messages (requires take)"
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Ack"}}}}
      responses: {"200": {$ref: "#/components/responses/Acked"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/requeue:
    parameters: [{$ref: "#/components/parameters/name"}]
    post:
      summary: "Release reserved messages, without counting an attempt (requires take)"
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Requeue"}}}}
      responses: {"200": {$ref: "#/components/responses/Requeued"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/fail:
    parameters: [{$ref: "#/components/parameters/name"}]
    post:
      summary: "Report failed attempts (requires take)"
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Fail"}}}}
      responses: {"200": {$ref: "#/components/responses/Failed"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/groups:
    parameters: [{$ref: "#/components/parameters/name"}]
    get:
      summary: "List a queue's busiest message groups (requires see)"
      description: |
        Groups with the most ready and reserved messages come first. Up to half of the list is kept for held groups, however small they are.
        The server reads a bounded part of the backlog, so the count of a large group is a lower bound; /count returns the exact number.
      parameters: [{$ref: "#/components/parameters/limit"}]
      responses: {"200": {$ref: "#/components/responses/MessageGroups"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/keys:
    parameters: [{$ref: "#/components/parameters/name"}, {name: key, in: query, required: true, schema: {type: string}, description: "a job key"}]
    get: {summary: "Get the newest live message with a job key (requires see)", responses: {"200": {$ref: "#/components/responses/KeyedJob"}, default: {$ref: "#/components/responses/Error"}}}
    delete:
      summary: "Cancel messages by job key (requires put)"
      description: "Deletes the ready and delayed messages. The status is 404 if nothing was canceled."
      parameters: [{name: running, in: query, schema: {type: boolean}, description: "also delete reserved messages"}]
      responses: {"200": {$ref: "#/components/responses/Canceled"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/running/{id}:
    parameters: [{$ref: "#/components/parameters/name"}, {$ref: "#/components/parameters/id"}]
    delete:
      summary: "Cancel a running job by its message ID (requires maintain)"
      description: "Deletes the message, so that its worker's next lease extension fails. The status is 404 unless it is reserved."
      responses: {"200": {$ref: "#/components/responses/Canceled"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/retries:
    parameters: [{$ref: "#/components/parameters/name"}]
    get:
      summary: "Group the messages of a queue that wait for another attempt by error (requires see)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}, {$ref: "#/components/parameters/errorText"}, {$ref: "#/components/parameters/errorClass"}]
      responses: {"200": {$ref: "#/components/responses/Retries"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/failures:
    parameters: [{$ref: "#/components/parameters/name"}]
    get:
      summary: "Group a queue's handled failures by job class and error (requires see)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}, {$ref: "#/components/parameters/errorText"}, {$ref: "#/components/parameters/errorClass"}]
      responses: {"200": {$ref: "#/components/responses/Failures"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/errors:
    parameters: [{$ref: "#/components/parameters/name"}]
    get:
      summary: "List a queue's dead-letter errors, most frequent first and expired jobs last (requires see)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}, {$ref: "#/components/parameters/errorText"}, {$ref: "#/components/parameters/errorClass"}]
      responses: {"200": {$ref: "#/components/responses/Errors"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/backlog:
    parameters: [{$ref: "#/components/parameters/name"}]
    get:
      summary: "Count a queue's messages by job class (requires see)"
      description: "The scan is bounded. For a large backlog, the result can be 10 seconds old, but never predates an action."
      parameters:
        - {name: state, in: query, schema: {enum: [ready, delayed, reserved, dead], default: ready}}
      responses: {"200": {$ref: "#/components/responses/Backlog"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/classes:
    parameters: [{$ref: "#/components/parameters/name"}]
    get:
      summary: "List the statistics of a queue's job classes (requires see)"
      parameters:
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/after"}
        - {$ref: "#/components/parameters/class"}
      responses: {"200": {$ref: "#/components/responses/Classes"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/actions:
    parameters: [{$ref: "#/components/parameters/name"}]
    post:
      summary: "Start a bulk action (requires maintain)"
      description: |
        Without `filter` or `ids`, the action applies to every message in the given state. If the number of matches differs from `expect`,
        nothing changes and the response is 409 with the current `count`. `purge` deletes all live messages and completes synchronously.
        If messages have arrived since its `selection`, it starts a `delete` of the selected ones instead.
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/NewAction"}}}}
      responses: {"202": {$ref: "#/components/responses/Action"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/history:
    parameters: [{$ref: "#/components/parameters/name"}, {$ref: "#/components/parameters/range"}]
    get: {summary: "Get a queue's time series (requires count)", responses: {"200": {$ref: "#/components/responses/History"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/queues/{name}/times:
    parameters: [{$ref: "#/components/parameters/name"}]
    get:
      summary: "Get histograms of wait and processing times since startup (requires count)"
      responses: {"200": {$ref: "#/components/responses/Times"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/patterns/{pattern}/settings:
    parameters: [{$ref: "#/components/parameters/pattern"}]
    get: {summary: "Get a pattern's settings (requires count)", responses: {"200": {$ref: "#/components/responses/Settings"}, default: {$ref: "#/components/responses/Error"}}}
    patch:
      summary: "Update a pattern's settings; null unsets a value (requires maintain)"
      requestBody: {$ref: "#/components/requestBodies/Settings"}
      responses: {"200": {$ref: "#/components/responses/Settings"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/patterns/{pattern}/pause:
    parameters: [{$ref: "#/components/parameters/pattern"}]
    post:
      summary: "Pause all queues that match a pattern (requires maintain)"
      requestBody: {$ref: "#/components/requestBodies/Pause"}
      responses: {"200": {$ref: "#/components/responses/Pattern"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/patterns/{pattern}/resume:
    parameters: [{$ref: "#/components/parameters/pattern"}]
    post: {summary: "Resume a pattern (requires maintain)", description: "Pauses of single queues and of longer patterns remain; /api/v1/settings lists them.", responses: {"200": {$ref: "#/components/responses/Pattern"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/settings:
    get:
      summary: "List the explicit settings of all queues and patterns (requires count)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}]
      responses: {"200": {$ref: "#/components/responses/AllSettings"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/retries:
    get:
      summary: "Group the messages of all queues that wait for another attempt by error (requires see)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}, {$ref: "#/components/parameters/errorText"}, {$ref: "#/components/parameters/errorClass"}]
      responses: {"200": {$ref: "#/components/responses/Retries"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/failures:
    get:
      summary: "Group the handled failures of all queues by job class and error (requires see)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}, {$ref: "#/components/parameters/errorText"}, {$ref: "#/components/parameters/errorClass"}]
      responses: {"200": {$ref: "#/components/responses/Failures"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/errors:
    get:
      summary: "List dead-letter errors in all queues (requires see)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}, {$ref: "#/components/parameters/errorText"}, {$ref: "#/components/parameters/errorClass"}]
      responses: {"200": {$ref: "#/components/responses/Errors"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/search:
    get:
      summary: "Search the messages of all queues and states (requires see)"
      description: "Give search, class or both. An empty page may have a `next` link. A message that changes its state meanwhile can be missed or repeated."
      parameters:
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/after"}
        - {$ref: "#/components/parameters/class"}
        - {$ref: "#/components/parameters/search"}
        - {$ref: "#/components/parameters/ignoreCase"}
      responses: {"200": {$ref: "#/components/responses/Messages"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/classes:
    get:
      summary: "List the statistics of the job classes of all queues (requires see)"
      parameters:
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/after"}
        - {$ref: "#/components/parameters/class"}
      responses: {"200": {$ref: "#/components/responses/Classes"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/job-log:
    get:
      summary: "Search the attempts and other events of jobs, newest first (requires see)"
      description: "Check `coverage` before you conclude that a job never ran. The status is 200 even if the job log is off."
      parameters:
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/after"}
        - {$ref: "#/components/parameters/class"}
        - {$ref: "#/components/parameters/search"}
        - {name: queue, in: query, schema: {type: string}}
        - {name: id, in: query, schema: {type: integer, format: int64}, description: "a message ID"}
        - {name: since, in: query, schema: {type: string}, description: "only attempts that ended at or after this time: RFC 3339, or a duration before now such as 2h"}
        - {name: until, in: query, schema: {type: string}, description: "only attempts that ended before this time, written like since"}
        - {name: outcome, in: query, schema: {type: string}, description: "comma-separated outcomes, such as failed,handled,dead"}
        - {name: error, in: query, schema: {type: string}, description: "whole words of the error or its error class"}
        - {name: ignore_case, in: query, schema: {type: boolean}, description: "applies to search and error"}
      responses: {"200": {$ref: "#/components/responses/JobHistory"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/actions:
    get: {summary: "List the last 100 actions (requires count)", responses: {"200": {$ref: "#/components/responses/Actions"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/actions/{id}:
    parameters: [{name: id, in: path, required: true, schema: {type: string}}]
    get: {summary: "Get an action's progress (requires count)", responses: {"200": {$ref: "#/components/responses/Action"}, default: {$ref: "#/components/responses/Error"}}}
    delete: {summary: "Cancel an action (requires maintain)", responses: {"200": {$ref: "#/components/responses/Action"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/history:
    parameters: [{$ref: "#/components/parameters/range"}]
    get: {summary: "Get time series aggregated over all queues (requires count)", responses: {"200": {$ref: "#/components/responses/History"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/marks:
    get: {summary: "List event markers, such as deploys (requires count)", responses: {"200": {$ref: "#/components/responses/Marks"}, default: {$ref: "#/components/responses/Error"}}}
    post:
      summary: "Mark the charts, at the current time (requires put)"
      requestBody: {required: true, content: {application/json: {schema: {type: object, additionalProperties: false, required: [text], properties: {text: {type: string}}}}}}
      responses: {"200": {$ref: "#/components/responses/Mark"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/workers:
    get: {summary: "List workers and their reserved messages (requires count)", responses: {"200": {$ref: "#/components/responses/Workers"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/connections:
    get:
      summary: "List memcached connections by address; users without access to all queues see only their own (requires count)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}]
      responses: {"200": {$ref: "#/components/responses/Connections"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/replication:
    get:
      summary: "Get replication status (requires count)"
      responses: {"200": {$ref: "#/components/responses/Replication"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/promote:
    post:
      summary: "Promote a slave to master (requires manage or the server secret)"
      parameters:
        - {name: force, in: query, schema: {type: boolean}, description: "promote even if the master may still accept writes or has records that the slave lacks"}
      responses: {"200": {$ref: "#/components/responses/Role"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/follow:
    post:
      summary: "Make this server a slave of another (requires manage or the server secret)"
      parameters: [{name: master, in: query, required: true, schema: {type: string}, description: "the master's HTTP address, as host:port"}, {name: timeout, in: query, schema: {type: string}, description: "switchover timeout, such as 10s"}]
      responses: {"200": {$ref: "#/components/responses/Role"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/cluster:
    get:
      summary: "Get this node's view of the cluster (requires count)"
      responses: {"200": {$ref: "#/components/responses/Cluster"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/cluster/members:
    parameters: [{$ref: "#/components/parameters/address"}]
    post: {summary: "Add a node (requires manage or the server secret)", responses: {"200": {$ref: "#/components/responses/Done"}, default: {$ref: "#/components/responses/Error"}}}
    delete: {summary: "Remove a node (requires manage or the server secret)", responses: {"200": {$ref: "#/components/responses/Done"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/cluster/leader:
    parameters: [{$ref: "#/components/parameters/address"}]
    post: {summary: "Transfer leadership (requires manage or the server secret)", responses: {"200": {$ref: "#/components/responses/Done"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/batches:
    get:
      summary: "List the unfinished batches, oldest first (requires count on the callback's queue)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}, {$ref: "#/components/parameters/callbacks"}]
      responses: {"200": {$ref: "#/components/responses/Batches"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/batches:
    parameters: [{$ref: "#/components/parameters/name"}]
    get:
      summary: "List the unfinished batches whose callbacks go to a queue, which need not exist (requires count)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}, {$ref: "#/components/parameters/callbacks"}]
      responses: {"200": {$ref: "#/components/responses/Batches"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/batches/{batch}:
    parameters: [{$ref: "#/components/parameters/name"}, {$ref: "#/components/parameters/batch"}]
    get:
      summary: "Get an unfinished batch (requires put)"
      responses: {"200": {$ref: "#/components/responses/Batch"}, default: {$ref: "#/components/responses/Error"}}
    delete:
      summary: "Delete a batch and its callback, but not its members (requires maintain)"
      parameters: [{$ref: "#/components/parameters/batchID"}]
      responses: {"200": {$ref: "#/components/responses/BatchID"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/batches/{batch}/close:
    parameters: [{$ref: "#/components/parameters/name"}, {$ref: "#/components/parameters/batch"}, {$ref: "#/components/parameters/batchID"}]
    post:
      summary: "Close a batch, once all members have been added (requires put)"
      description: "A repeat succeeds too, but gets 404 once the batch has finished."
      responses: {"200": {$ref: "#/components/responses/BatchID"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/batches/{batch}/abort:
    parameters: [{$ref: "#/components/parameters/name"}, {$ref: "#/components/parameters/batch"}, {$ref: "#/components/parameters/batchID"}]
    post:
      summary: "Abort a batch, so that its callback reports a failure once its members have ended (requires put)"
      responses: {"200": {$ref: "#/components/responses/BatchID"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/queues/{name}/batches/{batch}/cancel:
    parameters: [{$ref: "#/components/parameters/name"}, {$ref: "#/components/parameters/batch"}, {$ref: "#/components/parameters/batchID"}]
    post:
      summary: "Cancel a batch, which aborts it and removes its ready, delayed and reserved members (requires put)"
      description: "The removal continues in the background, and the callback waits until the running members have stopped. Members remain in queues for which the user has none of put, take and maintain; the response is then 403, and names those queues."
      responses:
        "200": {description: "the batch's ID, and how many members had not ended", content: {application/json: {schema: {type: object, additionalProperties: false, required: [id, pending], properties: {id: {type: integer, format: int64}, pending: {type: integer}}}}}}
        default: {$ref: "#/components/responses/Error"}
  /api/v1/cron:
    get:
      summary: "List recurring jobs (requires see)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}]
      responses: {"200": {$ref: "#/components/responses/Schedules"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/cron/{job}:
    parameters: [{$ref: "#/components/parameters/job"}]
    get: {summary: "Get a recurring job (requires see)", responses: {"200": {$ref: "#/components/responses/Schedule"}, default: {$ref: "#/components/responses/Error"}}}
    put:
      summary: "Create or update a recurring job (requires maintain)"
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Schedule"}}}}
      responses: {"200": {$ref: "#/components/responses/Schedule"}, default: {$ref: "#/components/responses/Error"}}
    delete: {summary: "Delete a recurring job (requires maintain)", responses: {"200": {description: removed, content: {application/json: {schema: {type: object}}}}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/cron/{job}/run:
    parameters: [{$ref: "#/components/parameters/job"}]
    post: {summary: "Run a recurring job now (requires maintain)", responses: {"200": {$ref: "#/components/responses/ID"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/cron/{job}/pause:
    parameters: [{$ref: "#/components/parameters/job"}]
    post: {summary: "Pause a recurring job (requires maintain)", responses: {"200": {$ref: "#/components/responses/Schedule"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/cron/{job}/resume:
    parameters: [{$ref: "#/components/parameters/job"}]
    post: {summary: "Resume a recurring job (requires maintain)", responses: {"200": {$ref: "#/components/responses/Schedule"}, default: {$ref: "#/components/responses/Error"}}}
  /api/v1/backup:
    post:
      summary: "Stream a backup (requires manage on all queues)"
      parameters: [{name: confirm, in: query, schema: {type: boolean, default: false}, description: "count the backup as complete only at /api/v1/backup/confirm, rather than once it is sent"}]
      responses:
        "200": {description: "a file for qserver restore; the connection is aborted if the backup fails midway", content: {application/octet-stream: {schema: {type: string}}}}
        default: {$ref: "#/components/responses/Error"}
  /api/v1/backup/confirm:
    post:
      summary: "Report that a backup is saved, which sets qserver_last_backup_timestamp_seconds (requires manage on all queues)"
      responses:
        "200": {description: recorded, content: {application/json: {schema: {type: object}}}}
        default: {$ref: "#/components/responses/Error"}
  /api/v1/audit:
    get:
      summary: "List audit log entries, newest first (requires manage)"
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/after"}, {name: filter, in: query, schema: {type: string}, description: "substring of an entry; a queue name also matches changes to patterns that cover it"}]
      responses: {"200": {$ref: "#/components/responses/Audit"}, default: {$ref: "#/components/responses/Error"}}
  /api/v1/logins:
    get:
      summary: "List each user's last login on any node (requires manage on all queues)"
      description: The node asks the others, and waits up to five seconds. The list is complete only if `missing` is empty.
      responses:
        "200": {description: the users, content: {application/json: {schema: {$ref: "#/components/schemas/Logins"}}}}
        default: {$ref: "#/components/responses/Error"}
  /api/v1/events:
    get:
      summary: "Stream server-sent events (requires count)"
      description: |
        A `summary` event carries the response of /api/v1/summary on connect and after changes, at most every five seconds. An `audit` event
        carries an audit log entry that the user may read. An `action` event reports progress about every five seconds and on completion.
      responses: {"200": {description: events, content: {text/event-stream: {schema: {type: string}}}}, default: {$ref: "#/components/responses/Error"}}
components:
  securitySchemes:
    basic: {type: http, scheme: basic}
    token: {type: http, scheme: bearer}
  parameters:
    name: {name: name, in: path, required: true, schema: {type: string}, description: "queue name, percent-encoded"}
    pattern: {name: pattern, in: path, required: true, schema: {type: string}, description: "a name prefix followed by *, such as mail.*"}
    job: {name: job, in: path, required: true, schema: {type: string}, description: "name of a recurring job, percent-encoded"}
    address: {name: address, in: query, required: true, schema: {type: string}, description: "the node's -cluster-listen address"}
    id: {name: id, in: path, required: true, schema: {type: integer, format: int64}}
    limit: {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 100}}
    after: {name: after, in: query, schema: {type: string}, description: "pagination cursor from the `next` link of the previous response"}
    state: {name: state, in: query, schema: {enum: [ready, delayed, retrying, waiting, live, reserved, dead], default: ready}, description: "waiting is ready or delayed, and live also reserved; both apply only to a count"}
    text: {name: filter, in: query, schema: {type: string}, description: "substring of the body, error or trace"}
    error: {name: error, in: query, schema: {type: string}, description: "dead letters and retries only: an error as listed by /errors or /retries"}
    class: {name: class, in: query, schema: {type: string, minLength: 1}, description: "a job class, exactly as listed"}
    search: {name: search, in: query, schema: {type: string, minLength: 1}, description: "a job ID, or whole words of the class and arguments or of a plain body, or a field and its value, as in customer=4711; case-sensitive by default"}
    failedUntil: {name: failed_until_ms, in: query, description: "only dead letters that died at or before this time, Unix ms; beside another selector, 0 counts as omitted", schema: {type: integer}}
    ignoreCase: {name: ignore_case, in: query, schema: {type: boolean}, description: "makes search ignore case; it affects no other parameter"}
    errorText: {name: filter, in: query, schema: {type: string}, description: "substring of the error or of a listed job class"}
    errorClass: {name: class, in: query, schema: {type: string, minLength: 1}, description: "only error classes with this job class. It narrows count, classes and sample, but not the times. sample is 0 if none was found in time. With classes_partial, count is a lower bound and can be 0"}
    ids: {name: id, in: query, schema: {type: string}, description: "comma-separated message IDs, such as 17,18"}
    group: {name: group, in: query, schema: {type: string}, description: "only messages of this message group; it also spares a search by ID from looking into every group"}
    batch: {name: batch, in: path, required: true, schema: {type: string}, description: "name of a batch, without its queue, percent-encoded"}
    batchID: {name: id, in: query, schema: {type: integer, format: int64}, description: "respond with 409 if the batch with this name has another ID"}
    batchFilter: {name: batch, in: query, schema: {type: string}, description: "only members of this batch: QUEUE:NAME while it is unfinished, or its ID"}
    callbacks: {name: callbacks, in: query, schema: {type: boolean}, description: "true: also return the callbacks that the user may see"}
    range: {name: range, in: query, schema: {enum: [hour, day, week], default: hour}}
  requestBodies:
    Settings:
      required: true
      content: {application/json: {schema: {type: object, additionalProperties: {type: [string, number, "null"]}, examples: [{max_deliveries: 3, backoff: "double:10s..1h", lease: null}]}}}
    Pause:
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            properties:
              what: {enum: [enqueue, reserve, both], default: reserve}
              reason: {type: string}
              by: {type: string, description: "who requested the pause; replaced by the user name if authenticated"}
              until: {type: string, description: "an RFC 3339 timestamp, or a duration from now"}
  responses:
    Error: {description: "the request failed; `applied` says whether it has taken effect", content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}}
    Health: {description: health, content: {application/json: {schema: {$ref: "#/components/schemas/Health"}}}}
    Me: {description: the user, content: {application/json: {schema: {$ref: "#/components/schemas/Me"}}}}
    Status: {description: this server, content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}}
    Summary: {description: problems and counts, content: {application/json: {schema: {$ref: "#/components/schemas/Summary"}}}}
    Queue: {description: a queue, content: {application/json: {schema: {$ref: "#/components/schemas/Queue"}}}}
    Queues:
      description: a page of queues
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [queues, total, matching]
            properties:
              queues: {type: array, items: {$ref: "#/components/schemas/Queue"}}
              total: {type: integer, description: "number of queues visible to the user"}
              matching: {type: integer, description: "number of visible queues that match prefix and filter"}
              paused_patterns: {type: array, items: {$ref: "#/components/schemas/Paused"}, description: "the first 100 paused patterns, whether or not they match a queue; omitted if empty"}
              next: {$ref: "#/components/schemas/Next"}
    Settings: {description: settings, content: {application/json: {schema: {type: object, additionalProperties: {$ref: "#/components/schemas/Setting"}}}}}
    Pattern:
      description: the pattern
      content: {application/json: {schema: {type: object, additionalProperties: false, required: [name, paused], properties: {name: {type: string}, paused: {anyOf: [{$ref: "#/components/schemas/Paused"}, {type: "null"}]}}}}}
    AllSettings:
      description: settings
      content: {application/json: {schema: {type: object, additionalProperties: false, required: [settings], properties: {settings: {type: array, items: {$ref: "#/components/schemas/OwnSettings"}}, next: {$ref: "#/components/schemas/Next"}}}}}
    Messages:
      description: a page of messages
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [messages, searched]
            properties:
              messages: {type: array, items: {$ref: "#/components/schemas/Message"}}
              searched: {type: integer, description: "number of messages scanned for this page"}
              unread: {$ref: "#/components/schemas/Unread"}
              expired: {type: integer, description: "with redrive=true: the queue's expired dead letters, if count omits them"}
              class: {type: string, description: "the parameter, if it was applied"}
              search: {type: string, description: likewise}
              ignore_case: {type: boolean, description: likewise}
              batch: {type: string, description: "likewise, but always as an ID"}
              next: {$ref: "#/components/schemas/Next"}
    Count: {description: "the number of matching messages", content: {application/json: {schema: {$ref: "#/components/schemas/Count"}}, application/x-ndjson: {schema: {oneOf: [{$ref: "#/components/schemas/CountProgress"}, {$ref: "#/components/schemas/Count"}, {$ref: "#/components/schemas/Error"}]}}}}
    Backlog: {description: "messages by job class", content: {application/json: {schema: {$ref: "#/components/schemas/Backlog"}}}}
    Classes: {description: "a page of job classes, by queue and name", content: {application/json: {schema: {$ref: "#/components/schemas/Classes"}}}}
    JobHistory: {description: "a page of jobs", content: {application/json: {schema: {$ref: "#/components/schemas/JobHistory"}}}}
    Message: {description: a message, content: {application/json: {schema: {$ref: "#/components/schemas/Message"}}}}
    IDs: {description: "message IDs, in request order; 0 for a duplicate, and for a callback, which is not a message yet", content: {application/json: {schema: {type: object, additionalProperties: false, required: [ids], properties: {ids: {type: array, items: {type: integer, format: int64}}}}}}}
    ID: {description: "the message's id", content: {application/json: {schema: {type: object, additionalProperties: false, required: [id], properties: {id: {type: integer, format: int64}}}}}}
    Taken: {description: "messages; none if the queue is empty", content: {application/json: {schema: {type: object, additionalProperties: false, required: [messages], properties: {messages: {type: array, items: {$ref: "#/components/schemas/TakenMessage"}}}}}}}
    Acked: {description: "the number of messages acknowledged, excluding stale receipts", content: {application/json: {schema: {type: object, additionalProperties: false, required: [acked], properties: {acked: {type: integer}}}}}}
    Requeued: {description: "the number of messages released, excluding stale receipts", content: {application/json: {schema: {type: object, additionalProperties: false, required: [requeued], properties: {requeued: {type: integer}}}}}}
    Failed: {description: "the number of failures recorded, excluding stale receipts", content: {application/json: {schema: {type: object, additionalProperties: false, required: [failed], properties: {failed: {type: integer}}}}}}
    MessageGroups:
      description: message groups
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [groups, complete]
            properties:
              groups: {type: array, items: {$ref: "#/components/schemas/MessageGroup"}}
              complete: {type: boolean, description: "no other group has ready or reserved messages, or is held"}
    KeyedJob:
      description: a message
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [id, state, deliveries]
            properties: {id: {type: integer, format: int64}, state: {enum: [ready, delayed, reserved]}, deliveries: {type: integer}, due: {type: string, description: "of a delayed message"}}
    Canceled: {description: "the number of messages removed", content: {application/json: {schema: {type: object, additionalProperties: false, required: [canceled], properties: {canceled: {type: integer}, running: {type: boolean, description: "the request covered running jobs"}}}}}}
    Retries: {description: "a page of error classes, largest first", content: {application/json: {schema: {type: object, additionalProperties: false, required: [retries], properties: {retries: {type: array, items: {$ref: "#/components/schemas/RetryGroup"}}, partial: {type: boolean, description: "not all retries were counted, as just after a start, so even an empty list may omit error classes"}, next: {$ref: "#/components/schemas/Next"}}}}}}
    Failures: {description: "a page of error classes, largest first", content: {application/json: {schema: {type: object, additionalProperties: false, required: [failures], properties: {failures: {type: array, items: {$ref: "#/components/schemas/FailureGroup"}}, next: {$ref: "#/components/schemas/Next"}}}}}}
    Errors: {description: a page of errors, content: {application/json: {schema: {type: object, additionalProperties: false, required: [errors], properties: {errors: {type: array, items: {$ref: "#/components/schemas/ErrorGroup"}}, next: {$ref: "#/components/schemas/Next"}}}}}}
    Action: {description: an action, content: {application/json: {schema: {$ref: "#/components/schemas/Action"}}}}
    Actions: {description: "actions, oldest first", content: {application/json: {schema: {type: object, additionalProperties: false, required: [actions], properties: {actions: {type: array, items: {$ref: "#/components/schemas/Action"}}}}}}}
    History: {description: series, content: {application/json: {schema: {$ref: "#/components/schemas/History"}}}}
    Times: {description: histograms, content: {application/json: {schema: {$ref: "#/components/schemas/Times"}}}}
    Mark: {description: a mark, content: {application/json: {schema: {$ref: "#/components/schemas/Mark"}}}}
    Marks: {description: "markers, newest first", content: {application/json: {schema: {type: object, additionalProperties: false, required: [marks], properties: {marks: {type: array, items: {$ref: "#/components/schemas/Mark"}}}}}}}
    Workers: {description: workers, content: {application/json: {schema: {$ref: "#/components/schemas/Workers"}}}}
    Connections: {description: a page of connections, content: {application/json: {schema: {$ref: "#/components/schemas/Connections"}}}}
    Replication: {description: master and slaves, content: {application/json: {schema: {$ref: "#/components/schemas/Replication"}}}}
    Role: {description: "the new role", content: {application/json: {schema: {$ref: "#/components/schemas/Role"}}}}
    Cluster: {description: leader and members, content: {application/json: {schema: {$ref: "#/components/schemas/Cluster"}}}}
    Done: {description: "success", content: {application/json: {schema: {type: object, additionalProperties: false}}}}
    Schedule: {description: a recurring job, content: {application/json: {schema: {$ref: "#/components/schemas/Schedule"}}}}
    Batch: {description: a batch, content: {application/json: {schema: {$ref: "#/components/schemas/Batch"}}}}
    BatchID: {description: "the batch's ID", content: {application/json: {schema: {type: object, additionalProperties: false, required: [id], properties: {id: {type: integer, format: int64}}}}}}
    Batches: {description: a page of batches, content: {application/json: {schema: {type: object, additionalProperties: false, required: [batches], properties: {batches: {type: array, items: {$ref: "#/components/schemas/Batch"}}, next: {$ref: "#/components/schemas/Next"}}}}}}
    Schedules: {description: a page of recurring jobs, content: {application/json: {schema: {type: object, additionalProperties: false, required: [schedules], properties: {schedules: {type: array, items: {$ref: "#/components/schemas/Schedule"}}, next: {$ref: "#/components/schemas/Next"}}}}}}
    Audit: {description: a page of changes, content: {application/json: {schema: {type: object, additionalProperties: false, required: [audit], properties: {audit: {type: array, items: {$ref: "#/components/schemas/Change"}}, next: {$ref: "#/components/schemas/Next"}}}}}}
  schemas:
    Next: {type: string, description: "URL of the next page; omitted on the last page"}
    Error:
      type: object
      additionalProperties: false
      required: [error, code, applied]
      properties:
        error: {type: string, description: "a text for people, which may change"}
        code:
          type: string
          description: |
            Why the request failed. Later versions may add codes: treat one that you do not know as `failed`.

            - `invalid`: the request is malformed, or a value is out of range
            - `unsupported`: the server has no such endpoint or method
            - `unauthenticated`: the login is missing, wrong or revoked
            - `forbidden`: the user lacks a permission, or the request is a cross-site write
            - `not_found`: the queue, message or other object does not exist
            - `conflict`: the current state does not allow the request, as when a queue is full
            - `selection_outdated`: an action's `selection` or `expect` no longer holds; count the messages again
            - `batch_exists`: an unfinished batch of the queue has this name
            - `no_batch`: the batch to join has finished, or was never opened
            - `batch_aborted`: the batch cannot be closed, because it was aborted
            - `wrong_server`: this server is a slave, is not the leader, or does not accept the host name
            - `recovering`: the server has not opened its data yet
            - `leader_changing`: the request was forwarded to a node that does not lead yet, or no longer does
            - `no_leader`: no leader was elected while the request waited
            - `not_promoted`: the server has declined a promotion, and remains a slave
            - `unavailable`: the server cannot serve the request now, as when its disk is full
            - `failed`: any other failure, such as a lost response from the leader
        applied:
          enum: ["no", partly, unknown]
          description: |
            Whether the request has taken effect. Treat a missing value as `unknown`.

            - `no`: nothing has changed, so the request is safe to repeat
            - `partly`: the messages in `ids` are stored, and no others; or a batch is canceled in only some queues
            - `unknown`: it may have taken effect, or may still do so; any messages in `ids` are stored
        permission: {type: string, description: "the permission that the user lacks"}
        count: {type: integer, description: "the current number of matches, when an action returns 409"}
        ids: {type: array, items: {type: integer, format: int64}, description: "IDs of the messages stored before a stream failed"}
    Health: {type: object, additionalProperties: false, required: [status], properties: {status: {enum: [ok, unavailable]}, error: {type: string}, advice: {type: string}}}
    Me:
      type: object
      additionalProperties: false
      required: [user, rights]
      properties:
        user: {type: string, description: "empty for anonymous requests"}
        rights: {type: string, description: "permissions in auth file syntax, such as put=mail.* see=*"}
    Status:
      type: object
      description: "path, messages, log, tree and memory are absent until recovery has finished"
      required: [version, pid, started_at, uptime_ms, ready, connections]
      properties:
        version: {type: string}
        pid: {type: integer}
        started_at: {type: string}
        uptime_ms: {type: integer}
        ready: {type: boolean}
        reason: {type: string, description: why it is not ready}
        path: {type: string, description: "the data directory"}
        format: {type: integer, description: "the active data format"}
        warnings: {type: array, items: {type: string}, description: "certificates of this server that expire within 14 days, its failed reload, slow disk or failed reads, and servers whose clocks are wrong"}
        format_held_by: {type: string, description: "the flag or slaves of this server that hold back a newer format"}
        connections: {type: object}
        messages: {type: object}
        log: {type: object}
        tree: {type: object}
        memory: {type: object}
    Summary:
      type: object
      additionalProperties: false
      required: [now_ms, problems, queues, ready, reserved, delayed, dead, workers, in_per_s, out_per_s, oldest_ms]
      properties:
        now_ms: {type: integer, description: Unix ms}
        master: {type: string, description: "the master's address, if this server is a read-only slave"}
        problems: {type: array, items: {$ref: "#/components/schemas/Problem"}}
        queues: {type: integer}
        ready: {type: integer}
        reserved: {type: integer}
        delayed: {type: integer}
        dead: {type: integer}
        retrying: {type: integer, description: "delayed messages with a failed attempt or a give-back; omitted if 0. A lower bound if a queue has retrying_partial"}
        workers: {type: integer, description: "connections that hold or wait for a message, or took one in the last minute; shared connections count their slots instead"}
        in_per_s: {type: number}
        out_per_s: {type: number}
        failure_rate: {type: number, description: "the failed share of recent attempts in all queues, 0 to 1"}
        handled_failures: {type: integer, description: "the sum of the rows of /failures; omitted if 0"}
        oldest_ms: {type: integer, description: age of the oldest message in any queue that is not paused}
        store_waits:
          type: array
          description: "up to five queues with workers that wait for a store, the most messages first; they need not have a problem"
          items:
            type: object
            additionalProperties: false
            required: [queue, queue_escaped, items, store_wait]
            properties: {queue: {type: string}, queue_escaped: {type: string}, items: {type: integer}, store_wait: {$ref: "#/components/schemas/StoreWait"}}
        more_store_waits: {type: integer, description: "number of queues that store_waits omits"}
    StoreWait:
      type: object
      description: "workers that have reported that a store of their application accepts no writes; omitted if there are none"
      additionalProperties: false
      required: [worker, workers, stores, since_ms, text]
      properties:
        worker: {type: string, description: "the name of one of them, or its address"}
        workers: {type: integer, description: "how many wait, including that one"}
        stores: {type: array, items: {enum: [database, redis, results]}}
        since_ms: {type: integer, description: Unix ms}
        text: {type: string, description: "a sentence, such as: web-1:42 is waiting for the database"}
    Problem:
      type: object
      additionalProperties: false
      required: [kind, level]
      properties:
        kind: {enum: [no_worker, failing, class_failing, stuck, unsafe_acks, refused, corrupt, unreadable, growing, expired_early, expired, overdue, held, dead, paused, disk, slow_disk, memory, out_of_memory, damaged, connections, follower, pair, certificate, clock, reload, differs, unencrypted, leader_changes, batch_memory, callbacks_waiting]}
        cause: {type: string, description: "of a disk problem: files_removed or unwritable. Of a follower problem: snapshot (its leader or master cannot create one) or faulty (it responds, but does not work). Of a pair problem: no_master, two_masters or stranded (the slave has records that its master lacks)"}
        level: {enum: [stop, warn, note], description: "stop: processing has stalled; warn: needs attention soon; note: informational"}
        queue: {type: string, description: "a queue, or a paused pattern such as mail*"}
        queue_escaped: {type: string}
        since_ms: {type: integer, description: Unix ms}
        ready: {type: integer}
        dead: {type: integer}
        in_per_s: {type: number}
        out_per_s: {type: number}
        mean_ms: {type: number, description: "mean processing time"}
        expired_early: {type: integer, description: "messages that expired before they were due, since startup"}
        unsafe_acks: {type: integer, description: "signs that acks without a receipt can delete the wrong job, since startup"}
        client: {type: string, description: "the client that showed the last such sign, or sent the last of quiet_refused"}
        never_acks: {type: boolean, description: "that sign was a client that takes jobs and never acks them"}
        quiet_refused: {type: integer, description: "the part of refused whose producer did not wait for the reply; the queue need not exist"}
        job: {type: integer, format: int64, description: "ID of a job that keeps failing and is retried without a delay"}
        attempts: {type: integer, description: "failed attempts of that job"}
        advice: {type: string, description: "what to do about a queue's problem"}
        command: {type: string, description: "a command for a POSIX shell that fixes the problem or shows its cause"}
        held_ms: {type: integer, description: "age of the oldest reservation in a stuck queue"}
        groups_full: {type: boolean, description: "of a stuck queue, as in Queue"}
        held_groups: {type: integer, description: "of a stuck or held queue, as in Queue; of all queues if they cause a memory problem"}
        retrying: {type: integer, description: "delayed messages with a failed attempt or a give-back; omitted if 0. A lower bound if a queue has retrying_partial"}
        failure_rate: {type: number, description: "of a failing queue, as in Queue"}
        handled_per_s: {type: number}
        handled_failures: {type: integer, description: "of a failing queue, as in Queue"}
        handled_failures_total: {type: integer, description: "of a failing queue, as in Queue"}
        failures: {type: integer, description: "failed attempts that this server has seen since since_ms"}
        error: {type: string, description: "the most frequent error of a failing queue, or the reason for the last of quiet_refused (requires see)"}
        class: {type: string, description: "the job class of class_failing, or the only failing one of a failing queue (requires see)"}
        refused: {type: integer, description: "enqueues refused since startup"}
        corrupt: {type: integer, description: "messages that cannot be read"}
        last_expired_ms: {type: integer, description: Unix ms}
        store_wait: {$ref: "#/components/schemas/StoreWait"}
        last_worker: {type: string, description: "the queue's most recently disconnected worker"}
        mark: {$ref: "#/components/schemas/Mark"}
        usual_workers: {type: integer}
        text: {type: string, description: "description of a server-level problem"}
        paused: {$ref: "#/components/schemas/Paused"}
        server: {type: string, description: "a slave or follower that is lagging, faulty or unreachable, or a server whose clock is wrong, whose reload failed or that differs from the leader"}
        lag_ms: {type: integer}
        disconnected: {type: boolean, description: "the server of a follower problem is unreachable, not merely behind"}
        free_bytes: {type: integer}
        more: {type: integer, description: "number of additional queues with the same problem"}
    Paused:
      type: object
      additionalProperties: false
      required: [what, since]
      properties: {what: {enum: [enqueue, reserve, both]}, reason: {type: string}, by: {type: string}, since: {type: string}, until: {type: string}, pattern: {type: string, description: "the pattern that the pause is inherited from, if any"}}
    Queue:
      type: object
      additionalProperties: false
      required: [name, name_escaped, items, ready, delayed, reserved, dead, bytes, oldest_ms, consumers_waiting, consumers_working, in_per_s, out_per_s]
      properties:
        name: {type: string, description: "display name; invalid UTF-8 is replaced with U+FFFD"}
        name_escaped: {type: string, description: "exact name, percent-encoded for use in URLs"}
        items: {type: integer, description: "live messages: ready + delayed + reserved"}
        ready: {type: integer}
        delayed: {type: integer}
        reserved: {type: integer}
        dead: {type: integer}
        bytes: {type: integer, description: "total body size of live messages"}
        paused: {$ref: "#/components/schemas/Paused"}
        problem: {enum: [no_worker, failing, class_failing, stuck, unsafe_acks, refused, corrupt, unreadable, growing, expired_early, expired, overdue, held, paused, dead], description: "the first problem reported by /summary, if any"}
        retrying: {type: integer, description: "delayed messages with a failed attempt or a give-back; omitted if 0"}
        retrying_partial: {type: boolean, description: "retrying is a lower bound, as just after a start or with very many retries"}
        groups_full: {type: boolean, description: "all ready messages wait behind the limits or rates of their groups"}
        held_groups: {type: integer, description: "ordered groups that wait for a retry; omitted if 0"}
        resting_groups: {type: integer, description: "groups that group_rate allows no delivery now; omitted if 0"}
        store_wait: {$ref: "#/components/schemas/StoreWait"}
        problem_text: {type: string, description: "for unsafe_acks and refused enqueues with noreply: what the client did; for unreadable: the error"}
        problem_job: {type: integer, description: "job, as in Problem"}
        problem_attempts: {type: integer, description: "with problem_job: attempts, as in Problem"}
        problem_advice: {type: string, description: "with problem_job: advice, as in Problem"}
        problem_command: {type: string, description: "with problem_job: command, as in Problem"}
        problem_since_ms: {type: integer, description: "Unix ms; omitted if unknown"}
        age_ms: {type: integer, description: the same as oldest_ms}
        oldest_ms: {type: integer, description: "time since the oldest ready or reserved message first became deliverable; 0 if none"}
        oldest_reserved_ms: {type: integer, description: "age of the oldest reservation; 0 if none"}
        last_taken_ms: {type: integer, description: "Unix ms of the last delivery; 0 if none since startup"}
        waiters: {type: integer, description: the same as consumers_waiting}
        consumers_waiting: {type: integer, description: "idle workers: gets waiting for a message, and the free slots that they stand for"}
        consumers_working: {type: integer, description: "busy workers: connections or declared slots holding a message"}
        usual_workers: {type: integer, description: "peak number of workers in the last hour; also 0 if unknown, which is when hour is omitted"}
        in_per_s: {type: number, description: "enqueue rate over the last minute"}
        out_per_s: {type: number, description: "rate of acks without a failure over the last minute"}
        handled_per_s: {type: number, description: "rate of handled failures over the last minute; omitted if 0"}
        handled_failures: {type: integer, description: "the sum of the queue's rows of /failures, which include retries in place; omitted if 0"}
        failure_rate: {type: number, description: "the failed share of recent attempts, 0 to 1"}
        mean_ms: {type: number, description: "mean processing time over the last hour; 0 if unknown"}
        hour: {type: array, items: {type: integer}, description: "ready messages in the last hour, 40 points; omitted without a history. Unrecorded points repeat the previous one, or are 0 at the start"}
        enqueued_total: {type: integer, description: "messages enqueued since the queue was created; equals acked + purged + expired + items + dead"}
        acked_total: {type: integer, description: "includes handled failures"}
        handled_failures_total: {type: integer, description: "acks that reported a failure"}
        purged_total: {type: integer}
        expired_total: {type: integer}
        returned_total: {type: integer, description: "deliveries that ended without an ack; this and the following counters reset on restart"}
        gets_total: {type: integer}
        get_misses_total: {type: integer}
        failed_attempts_total: {type: integer, description: "includes handled failures, but not requeues, expected releases or worker restarts"}
        delivered_total: {type: integer}
        redelivered_total: {type: integer}
        failed_total: {type: integer, description: "deliveries released by the worker"}
        lapsed_total: {type: integer, description: "deliveries whose lease expired"}
        disconnected_total: {type: integer, description: "deliveries whose connection closed"}
        died_total: {type: integer}
        expired_early_total: {type: integer, description: "messages that expired before they were due; omitted if 0"}
    Setting: {type: object, additionalProperties: false, required: [value, from], properties: {value: {type: [string, number]}, from: {type: string, description: "queue, pattern NAME*, or default"}, text: {type: string, description: "a rate with its unit, such as 100/min, if that is shorter than value"}}}
    OwnSettings:
      type: object
      additionalProperties: false
      required: [name, name_escaped, pattern, settings]
      properties:
        name: {type: string}
        name_escaped: {type: string}
        pattern: {type: boolean}
        settings: {type: object, additionalProperties: {type: [string, number]}}
        paused: {$ref: "#/components/schemas/Paused"}
    Message:
      type: object
      additionalProperties: false
      required: [id, state, priority, flags, deliveries, enqueued, size, preview, body_base64]
      properties:
        id: {type: integer, format: int64}
        state: {enum: [ready, delayed, reserved, dead]}
        priority: {type: integer}
        flags: {type: integer}
        deliveries: {type: integer, description: "deliveries that ended without an ack"}
        enqueued: {type: string}
        due: {type: string, description: "when a delayed message becomes ready"}
        expires: {type: string}
        delete_at_expiry: {type: boolean, description: "its producer has chosen the TTL, so it is not kept as a dead letter when it expires"}
        first_delivery: {type: string}
        last_delivery: {type: string}
        trace: {type: string}
        group: {type: string, description: "the message group"}
        group_limit: {type: string, description: "the message's own limit: a number, ordered or none; omitted if the queue's setting applies"}
        key: {type: string, description: "the job key"}
        batch: {type: string, description: "the reference of a member's batch, while that is unfinished"}
        batch_result: {$ref: "#/components/schemas/BatchResult"}
        batch_id: {type: integer, format: int64, description: "the ID of a member's batch, even if that has finished"}
        lease_ms: {type: integer, description: "the lease that the message was enqueued with; omitted if it has none of its own"}
        error: {type: string, description: why the last delivery failed}
        died: {type: string, description: "when the message became a dead letter"}
        last_worker: {type: string, description: "the name of the worker that held a dead letter last, if it had one"}
        version: {type: string, description: "identifies the content, for replaces; only when one message is requested, and it has at most 64 KiB"}
        literal: {type: boolean, description: "with version: the body holds the job's values as they are, neither encoded, PHP-serialized nor signed, so its text can be edited"}
        queue: {type: string, description: "only in /search"}
        queue_escaped: {type: string}
        holder: {$ref: "#/components/schemas/Holder"}
        size: {type: integer, description: "full body size in bytes"}
        job: {$ref: "#/components/schemas/FrameworkJob"}
        match: {$ref: "#/components/schemas/Match"}
        preview: {type: string, description: "the beginning of the body as text"}
        body: {type: string, description: "the first 64 KiB of the body, if valid UTF-8"}
        body_base64: {type: string, description: "the first 64 KiB of the body, base64-encoded"}
    FrameworkJob:
      description: "The job of a framework or with a kind in the body, if its first 64 KiB contain one. Texts are single lines for display, with control characters escaped; their notation may change."
      type: object
      additionalProperties: false
      required: [framework, class, arguments]
      properties:
        framework: {enum: [Laravel, Symfony, Celery, ActiveJob, JSON], description: "JSON is a job that names its kind"}
        class: {type: string, description: "the job's class, or the name of a Celery task"}
        id: {type: string, description: "the framework's job ID, which its retries keep"}
        arguments:
          type: array
          maxItems: 50
          items:
            type: object
            additionalProperties: false
            required: [value]
            properties:
              name: {type: string, description: "omitted for a positional argument"}
              value: {type: string}
        encrypted: {type: boolean, description: "the arguments are encrypted, so none is listed"}
        truncated: {type: boolean, description: "arguments are shortened or missing, because they are long or the body is malformed"}
    Holder:
      type: object
      additionalProperties: false
      required: [address, held_ms, receipt]
      properties:
        name: {type: string, description: "the name that the worker gave itself"}
        address: {type: string}
        user: {type: string}
        held_ms: {type: integer}
        lease_ms: {type: integer, description: "remaining lease time; omitted if the message is held until the connection closes"}
        receipt: {type: integer, format: int64}
    BatchResult:
      type: object
      additionalProperties: false
      description: "the final counts, which a callback carries"
      required: [batch, id, state, total, pending, done, dead, removed, succeeded, opened_ms]
      properties:
        batch: {type: string, description: "the reference QUEUE:NAME, where QUEUE is the callback's queue"}
        id: {type: integer, format: int64, description: "unlike the name, reused only if a restore or failover has lost its batch"}
        state: {enum: [open, closed, aborted]}
        total: {type: integer, description: "the number of members, and the sum of the next four"}
        pending: {type: integer, description: "ready, delayed or reserved"}
        done: {type: integer}
        dead: {type: integer}
        removed: {type: integer, description: "expired, purged, deleted, replaced or canceled"}
        succeeded: {type: boolean, description: "the batch is closed, and every member was acked"}
        canceled: {type: boolean, description: "the batch was canceled, and its state is aborted"}
        opened_ms: {type: integer, description: "Unix ms"}
    Batch:
      type: object
      additionalProperties: false
      description: "an unfinished batch, with the fields of BatchResult and what it waits for"
      required: [batch, id, state, total, pending, done, dead, removed, succeeded, opened_ms, name, queue, queue_escaped, age_ms]
      properties:
        batch: {type: string}
        id: {type: integer, format: int64}
        state: {enum: [open, closed, aborted]}
        total: {type: integer}
        pending: {type: integer}
        done: {type: integer}
        dead: {type: integer}
        removed: {type: integer}
        succeeded: {type: boolean}
        canceled: {type: boolean, description: "the batch was canceled, and its state is aborted"}
        opened_ms: {type: integer}
        name: {type: string}
        queue: {type: string, description: "the callback's queue"}
        queue_escaped: {type: string}
        age_ms: {type: integer}
        aborts_in_ms: {type: integer, description: "while it is open: the time until it is aborted, unless a job joins"}
        pending_in:
          description: "the ten queues with the most pending members, among those for which the user has the endpoint's permission"
          type: array
          items: {type: object, additionalProperties: false, required: [queue, queue_escaped, count], properties: {queue: {type: string}, queue_escaped: {type: string}, count: {type: integer}}}
        stopping: {type: integer, description: "the pending members that are canceled, but still running"}
        refusal: {type: string, description: "why canceled members could not be removed or, with none pending, the callback could not be enqueued; the server keeps trying"}
        callback: {type: object, additionalProperties: false, required: [body_base64, flags], properties: {body_base64: {type: string}, flags: {type: integer}}}
    NewMessage:
      type: object
      additionalProperties: false
      properties:
        body: {type: string, description: "required unless body_base64 is given; may be empty, but not null"}
        body_base64: {type: string, description: "base64-encoded alternative to body"}
        flags: {type: integer}
        priority: {type: integer}
        delay: {type: string, description: "a duration, such as 90s"}
        ttl: {type: string, description: "time to live, such as 24h, counted from the enqueue; the message is then deleted"}
        lease: {type: string, description: "lease duration for each delivery"}
        trace: {type: string}
        dedup: {type: string, description: "deduplication key"}
        group: {type: string, description: "the message group, 1 to 128 bytes"}
        group_limit: {type: [integer, string], description: "how many messages of the group may be reserved at once: a number, ordered or none; by default, the queue's setting"}
        key: {type: string, description: "a job key, 1 to 128 bytes: the message replaces a waiting one with this key"}
        unique: {type: boolean, description: "with key: store nothing, and return the ID 0, while a ready, delayed or reserved message has the key"}
        replaces: {type: string, description: "the version of the message to replace, which must be in group, if that is given. If it has changed, is running or has gone, or a newer job has its key, nothing changes and the response is 409. With key, it must be waiting with that key, and the see permission is needed too. Without key, only the body and dedup count: the new job has all other options of the message, which may be a dead letter but must not wait in an ordered group, and maintain is needed too"}
        callback: {type: string, description: "opens a batch of this name, and enqueues the message when it finishes. The name has 1 to 128 bytes without spaces, colons, slashes or commas. The body may have 64 KiB; only flags, priority, trace, dedup and idle may accompany it. Activates data format 5"}
        idle: {type: string, description: "with callback: abort the open batch if no job joins it for this long; 1h by default"}
        join: {type: string, description: "adds the message to a batch: QUEUE:NAME, or NAME in the same queue. Needs put on that queue too. A key needs unique"}
        retry: {type: boolean, description: "with join: the message is the next attempt of a running member, which the sender then acks; the counts show one job"}
        imported:
          type: object
          additionalProperties: false
          description: "marks the copy of a stored message, and replaces delay, ttl and trace. The queue's defaults do not apply, and dedup is remembered for at least 7 days"
          properties:
            due_ms: {type: integer, description: "Unix time; by default, the message is ready"}
            expires_ms: {type: integer, description: "Unix time; by default, never"}
            delete_at_expiry: {type: boolean, description: "with expires_ms: delete the message then, instead of keeping it as a dead letter"}
            trace_base64: {type: string}
            audit: {type: string, description: "records the request in the audit log, with this text"}
            supersedes: {type: integer, format: int64, description: "with key: skip the message if a waiting job with another ID has the key"}
            dead:
              type: object
              additionalProperties: false
              description: "stores the message as a dead letter, whose key replaces no job. Needs maintain too"
              properties:
                deliveries: {type: integer}
                error_base64: {type: string}
    ImportCheck:
      type: object
      additionalProperties: false
      description: "a message as its source has it; a request has at most 10,000 such lines"
      properties:
        id: {type: integer, format: int64}
        enqueued_ms: {type: integer}
        priority: {type: integer}
        group: {type: string}
        key: {type: string}
        expires_ms: {type: integer}
        crc32: {type: integer, description: "of the body, with the IEEE polynomial"}
        dedup: {type: string, description: "the dedup ID with which it would be enqueued"}
        dead: {type: boolean, description: "it would be stored as a dead letter. Needs maintain too"}
    ImportChecked:
      type: object
      additionalProperties: false
      required: [results]
      properties:
        max_item_size: {type: integer, description: "the largest body that the server accepts"}
        results:
          type: array
          description: "present: the queue still has the message; repeated: its dedup ID is known; replaced: the queue has it with another body, or another message with its key"
          items: {type: string, enum: [missing, present, repeated, expired, replaced]}
        inherited:
          type: array
          description: "for each result, 0 or the ID of the job that has the key, if it has not changed since a restore. Omitted if all are 0"
          items: {type: integer, format: int64}
    Take:
      type: object
      additionalProperties: false
      properties:
        count: {type: integer, minimum: 1, maximum: 1000, default: 1}
        lease: {type: string, default: 1m, description: "a duration, 1s to 24h"}
        wait: {type: string, default: 0s, description: "how long to wait while the queue is empty, at most 30s"}
        worker: {type: string, description: "a name for this worker, at most 200 bytes of printable text"}
    TakenMessage:
      type: object
      additionalProperties: false
      required: [id, receipt, flags, deliveries, age_ms, lease_ms, size, body_base64]
      properties:
        id: {type: integer, format: int64}
        receipt: {type: integer, format: int64}
        flags: {type: integer}
        deliveries: {type: integer, description: "earlier deliveries that ended without an ack"}
        age_ms: {type: integer}
        lease_ms: {type: integer}
        group: {type: string}
        group_limit: {type: string, description: "the limit that applies: a number, ordered or none"}
        key: {type: string}
        batch: {type: string, description: "the reference of a member's batch, while that is unfinished"}
        batch_result: {$ref: "#/components/schemas/BatchResult"}
        size: {type: integer}
        body: {type: string, description: "present if the body is valid UTF-8"}
        body_base64: {type: string}
    Ack: {type: object, additionalProperties: false, required: [receipts], properties: {receipts: {type: array, maxItems: 1000, items: {type: integer, format: int64}}}}
    Requeue: {type: object, additionalProperties: false, required: [receipts], properties: {receipts: {type: array, maxItems: 1000, items: {type: integer, format: int64}}, delay: {type: string, description: "how long until the messages are ready again; by default, at once", examples: [30s]}, position: {type: string, enum: [keep, back], description: "keep, the default, or behind the other messages of the same priority"}}}
    Fail:
      type: object
      additionalProperties: false
      required: [receipts]
      properties:
        receipts: {type: array, maxItems: 1000, items: {type: integer, format: int64}}
        error: {type: string, description: "the reason; its first line names the error class"}
        delay: {type: string, description: "how long until the retry; by default, the queue's backoff", examples: [30s]}
        position: {type: string, enum: [keep, back], description: "of the retry; by default, the queue's retry_position"}
        ack: {type: boolean, description: "remove the messages instead of retrying them, because the failure is handled elsewhere"}
    ErrorGroup:
      type: object
      additionalProperties: false
      required: [queue, error, count, first, last, sample]
      properties:
        queue: {type: string}
        queue_escaped: {type: string}
        error: {type: string, description: "the first line, with ‹n› for numbers and ids, and ‹path› for paths; HTTP and SMTP status codes and the hosts of URLs are kept"}
        count: {type: integer}
        first: {type: string, description: "when the first message of the error class became a dead letter"}
        last: {type: string}
        sample: {type: integer, format: int64, description: "ID of a sample message"}
        class: {type: string, description: "the most frequent job class; omitted, like classes, if no job has one"}
        classes: {type: array, items: {$ref: "#/components/schemas/ClassCount"}, description: "the most frequent first"}
        classes_partial: {type: boolean, description: "not all messages were read, or not all job classes are listed"}
    FailureGroup:
      description: "Handled failures: acks that reported an error. Their messages are gone. A row is listed for a week after its last failure."
      type: object
      additionalProperties: false
      required: [id, queue, queue_escaped, error, last_error, count, first, last]
      properties:
        id: {type: string}
        queue: {type: string}
        queue_escaped: {type: string}
        class: {type: string, description: "the job class, if the messages have one"}
        error: {type: string, description: "as in ErrorGroup; empty if the worker gave none"}
        last_error: {type: string, description: "the latest error, as the worker sent it"}
        count: {type: integer}
        first: {type: string}
        last: {type: string}
    ClassCount:
      type: object
      additionalProperties: false
      required: [class, count]
      properties:
        class: {type: string, description: "empty for messages without a class"}
        count: {type: integer}
    Count:
      type: object
      additionalProperties: false
      required: [count]
      properties:
        count: {type: integer}
        selection: {type: string}
        states: {type: object, additionalProperties: {type: integer}, description: "the count for each selected state"}
        samples: {type: array, items: {$ref: "#/components/schemas/Message"}, description: "up to five of the counted messages"}
        fields:
          description: "in the preview of a search: the messages by matching field, for up to 100 fields, the most frequent first. A message can match in several. It is omitted if no named field matches"
          type: array
          items: {type: object, additionalProperties: false, required: [field, count], properties: {field: {type: string, description: "empty for text outside of named fields"}, count: {type: integer}}}
        unread: {$ref: "#/components/schemas/Unread"}
        classes: {type: array, items: {$ref: "#/components/schemas/ClassCount"}, description: "the most frequent first"}
        classes_partial: {type: boolean, description: "not all messages were read, or not all job classes are listed"}
        class: {type: string, description: "the parameter, if it was applied"}
        search: {type: string, description: "likewise"}
        ignore_case: {type: boolean, description: "likewise"}
        batch: {type: string, description: "likewise, but always as an ID"}
    CountProgress:
      type: object
      additionalProperties: false
      required: [progress]
      properties:
        progress:
          type: object
          additionalProperties: false
          required: [searched, total, count]
          properties:
            searched: {type: integer, description: "messages scanned so far"}
            total: {type: integer, description: "an estimate of the messages to scan; 0 until the scan begins"}
            count: {type: integer, description: "matches so far"}
    Unread: {type: integer, description: "with a search: the messages that it left out, but whose bodies it could not read completely"}
    Match:
      description: "Where the search, or else the text filter, found its text."
      type: object
      additionalProperties: false
      required: [text]
      properties:
        field: {type: string, description: "the name of the value, if it has one; for a text filter: body, error or trace"}
        text: {type: string, description: "a short excerpt"}
    Backlog:
      type: object
      additionalProperties: false
      required: [scanned, total]
      properties:
        classes: {type: array, items: {$ref: "#/components/schemas/ClassCount"}, description: "the most frequent first"}
        classes_partial: {type: boolean, description: "not all messages were read, or not all job classes are listed"}
        scanned: {type: integer}
        total: {type: integer, description: "messages in this state"}
    Classes:
      type: object
      additionalProperties: false
      required: [classes, since_ms]
      properties:
        classes: {type: array, items: {$ref: "#/components/schemas/Class"}}
        since_ms: {type: integer, description: "when this server began to count, Unix ms"}
        mark: {$ref: "#/components/schemas/Mark"}
        next: {$ref: "#/components/schemas/Next"}
    Class:
      description: "The attempts of a job class since since_ms, and before and after the last mark."
      type: object
      additionalProperties: false
      required: [queue, queue_escaped, class, succeeded, failed, wait_mean_ms, run_mean_ms, run_p95_ms]
      properties:
        queue: {type: string}
        queue_escaped: {type: string}
        class: {type: string}
        other: {type: boolean, description: "the row stands for the queue's job classes beyond the limit"}
        succeeded: {type: integer}
        failed: {type: integer}
        skipped: {type: integer, description: "jobs that their framework dropped without a result; omitted if 0"}
        wait_mean_ms: {type: number, description: "of the successful and failed attempts; 0 without any"}
        run_mean_ms: {type: number, description: "of the successful attempts; 0 without any"}
        run_p95_ms: {type: number, description: "of the successful attempts; 0 without any"}
        failing_since_ms: {type: integer, description: "Unix ms; omitted unless it is failing"}
        before: {$ref: "#/components/schemas/ClassFigures"}
        after: {$ref: "#/components/schemas/ClassFigures"}
        series: {type: array, items: {$ref: "#/components/schemas/ClassPoint"}, description: "with the parameter class; oldest first"}
    ClassFigures:
      type: object
      additionalProperties: false
      required: [succeeded, failed, wait_mean_ms, run_mean_ms, run_p95_ms]
      properties:
        succeeded: {type: integer}
        failed: {type: integer}
        skipped: {type: integer, description: "jobs that their framework dropped without a result; omitted if 0"}
        wait_mean_ms: {type: number, description: "of the successful and failed attempts; 0 without any"}
        run_mean_ms: {type: number, description: "of the successful attempts; 0 without any"}
        run_p95_ms: {type: number, description: "of the successful attempts; 0 without any"}
    ClassPoint:
      type: object
      additionalProperties: false
      required: [at_ms, succeeded, failed, run_mean_ms]
      properties:
        at_ms: {type: integer, description: "the end of the interval, Unix ms"}
        succeeded: {type: integer}
        failed: {type: integer}
        run_mean_ms: {type: number, description: "of the successful attempts; 0 without any"}
    Logins:
      type: object
      additionalProperties: false
      required: [users, missing]
      properties:
        users:
          type: array
          items:
            type: object
            additionalProperties: false
            required: [user, open, known_since_ms]
            properties:
              user: {type: string, description: "(secret) stands for the shared secret and the server token"}
              open: {type: integer, description: "memcached connections and running HTTP requests"}
              last_login_ms: {type: integer, description: "Unix ms; omitted if the user was not seen"}
              from: {type: string, description: "the client's address at the last login"}
              last_use_ms: {type: integer, description: "the last time at which a connection or request was open"}
              known_since_ms: {type: integer, description: "a node may have forgotten any earlier use"}
        missing:
          type: array
          description: the servers whose logins are not included
          items:
            type: object
            additionalProperties: false
            required: [server, reason]
            properties:
              server: {type: string}
              reason: {type: string}
    JobHistory:
      type: object
      additionalProperties: false
      required: [jobs, coverage]
      properties:
        jobs: {type: array, items: {$ref: "#/components/schemas/LoggedJob"}}
        next: {type: string, description: "not a URL: the parameter after that continues with older entries"}
        coverage: {type: array, items: {$ref: "#/components/schemas/Coverage"}, description: "one for each node"}
        partial: {type: boolean, description: "a job may have more attempts than are listed with it"}
        ignored: {type: array, items: {type: string}, description: "the query parameters that had no effect"}
    LoggedJob:
      type: object
      additionalProperties: false
      required: [attempts]
      properties:
        attempts: {type: array, items: {$ref: "#/components/schemas/Attempt"}, description: "newest first"}
    Attempt:
      type: object
      additionalProperties: false
      required: [time, queue, id, attempt, outcome, wait_ms, run_ms]
      properties:
        time: {type: string, description: "when it ended"}
        queue: {type: string}
        queue_escaped: {type: string, description: "only if it differs"}
        id: {type: integer, format: int64, description: "the message ID; 0 for a duplicate, and for a purge that is not listed with a job"}
        job_id: {type: string, description: "the framework's job ID"}
        attempt: {type: integer, description: "of this message; 0 for an event outside of any attempt, such as enqueued or expired"}
        class: {type: string}
        outcome: {enum: [succeeded, failed, handled, dead, skipped, released, abandoned, unconfirmed, removed, enqueued, duplicate, expired, canceled, replaced, purged, deleted, moved, buried]}
        error: {type: string, description: "of an event, its reason: same_dedup_id, same_job_key, kept_as_dead_letter, batch_canceled, retention_ended, or replaces_ID and replaced_by_ID with the ID of the other message"}
        wait_ms: {type: integer}
        run_ms: {type: number}
        worker: {type: string}
        trace: {type: string}
        arguments: {type: string, description: "as listed, or the start of a plain body"}
        truncated: {type: boolean, description: "the arguments are shortened or missing"}
        node: {type: string, description: "in a cluster"}
    Coverage:
      description: "The period that was searched in one node's job log."
      type: object
      additionalProperties: false
      properties:
        node: {type: string}
        "off": {type: boolean, description: "the node runs without -job-log"}
        error: {type: string, description: "why it could not be searched"}
        from: {type: string}
        to: {type: string}
        begins: {type: string, description: "the start of the log, if it has nothing of the period"}
        gaps: {type: array, items: {$ref: "#/components/schemas/Gap"}}
    Gap:
      description: "A period in which entries, or their arguments, may be missing."
      type: object
      additionalProperties: false
      required: [from, to, reason]
      properties:
        from: {type: string}
        to: {type: string}
        reason: {enum: [dropped, no_arguments, masked, stopped, crashed, unreadable, removed]}
        entries: {type: integer, description: "omitted if unknown"}
    MessageGroup:
      type: object
      additionalProperties: false
      required: [group, group_limit, ready, reserved]
      properties:
        group: {type: string}
        group_limit: {type: string, description: "the limit that applies: a number, ordered or none"}
        ready: {type: integer}
        partial: {type: boolean, description: "ready is a lower bound"}
        reserved: {type: integer}
        full: {type: boolean, description: "the limit allows no further delivery"}
        resting: {type: boolean, description: "group_rate allows no delivery now"}
        held_by:
          description: "the retry that holds an ordered group until it is due or removed"
          type: object
          additionalProperties: false
          required: [id, deliveries, due]
          properties:
            id: {type: integer, format: int64}
            deliveries: {type: integer}
            due: {type: string}
            error: {type: string}
    RetryGroup:
      type: object
      additionalProperties: false
      required: [queue, queue_escaped, error, count, attempt, next_due, sample]
      properties:
        queue: {type: string}
        queue_escaped: {type: string}
        error: {type: string, description: "as in ErrorGroup; empty if the worker gave none"}
        count: {type: integer}
        partial: {type: boolean, description: "count is a lower bound"}
        attempt: {type: integer, description: "the highest number of an upcoming attempt"}
        next_due: {type: string}
        sample: {type: integer, format: int64, description: "ID of the message that is due next"}
        class: {type: string, description: "the most frequent job class; omitted, like classes, if no job has one"}
        classes: {type: array, items: {$ref: "#/components/schemas/ClassCount"}, description: "the most frequent first"}
        classes_partial: {type: boolean, description: "not all messages were read, or not all job classes are listed"}
    NewAction:
      type: object
      additionalProperties: false
      required: [do]
      properties:
        do:
          enum: [redrive, move, delete, release, bury, purge]
          description: "redrive makes dead or delayed messages ready; move transfers messages to the queue `to`, preserving due times; release requeues reserved messages; bury makes delayed messages dead letters"
        state: {enum: [ready, delayed, retrying, waiting, live, reserved, dead], description: "retrying selects delayed messages with a failed attempt or a give-back. waiting selects ready and delayed ones, for delete only. live adds reserved ones, for delete and for a change of group_limit in place. Defaults to dead, to reserved for release, and to retrying for bury"}
        to: {type: string, description: "destination queue"}
        to_escaped: {type: string, description: "percent-encoded alternative to `to`, for names with arbitrary bytes"}
        filter:
          type: object
          additionalProperties: false
          description: "all conditions must hold. To select all messages, omit filter and ids: an empty or null selection is refused. Beside another condition, an empty text and a failed_until_ms of 0 count as omitted"
          properties:
            text: {type: string, description: "substring of the body, error or trace"}
            error: {type: string, description: "dead letters and retries only: a complete error, as listed by /errors or /retries, or sent by the worker; use text to match a substring"}
            class: {type: string, minLength: 1, description: "a job class, exactly as listed"}
            search: {type: string, minLength: 1, description: "as the parameter of /messages"}
            ignore_case: {type: boolean, description: "likewise"}
            batch: {type: string, description: "as the parameter of /messages; a reference is resolved once, when the action starts"}
            failed_until_ms: {type: integer, description: "only messages that died at or before this time, Unix ms"}
            group: {type: string, description: "only messages of this message group; the only condition that may accompany ids"}
        ids: {type: array, items: {type: integer, format: int64}}
        group_limit: {type: [integer, string], description: "for move and redrive: the new limit of grouped messages, a number, ordered or none. A move of the state live to its own queue changes nothing else"}
        selection: {type: string, description: "from a count with the same state (live for purge) and filter: act only on the messages that it found"}
        include_expired: {type: boolean, description: "for redrive and move: do not skip expired dead letters. Its selection must come from a count without redrive=true"}
        expect: {type: integer, minimum: 0, description: "required number of matches"}
        rate: {type: number, description: "maximum messages per second"}
        reason: {type: string, description: "recorded in the audit log"}
    Action:
      type: object
      additionalProperties: false
      required: [id, queue, queue_escaped, do, done, left, failed, ended]
      properties:
        id: {type: string, description: "empty for a purge, which completes synchronously"}
        queue: {type: string}
        queue_escaped: {type: string}
        do: {enum: [redrive, move, delete, release, bury, purge]}
        state: {enum: [ready, delayed, reserved, dead, live]}
        done: {type: integer}
        left: {type: integer}
        failed: {type: integer, description: "selected messages that were reserved or changed before the action reached them; for the state live, those that remain unchanged"}
        states: {type: object, additionalProperties: {type: integer}, description: "for purge, and for delete of waiting messages (whose state is ready): number of messages deleted in each state"}
        unread: {$ref: "#/components/schemas/Unread"}
        ended: {type: boolean}
        error: {type: string, description: "why the action stopped early"}
    History:
      type: object
      additionalProperties: false
      required: [from_ms, step_ms, series, marks]
      properties:
        from_ms: {type: integer, description: "Unix ms at which the first point's step begins. Draw a point at the end of its step, or it can precede its cause"}
        step_ms: {type: integer}
        series:
          type: object
          description: "in, out, failed: enqueues, successes and failed attempts per second; failure_rate: 0 to 1; ready, dead: message counts; wait_p50_ms, wait_p99_ms: time from enqueue to delivery; oldest_ms. Unknown values are null"
          additionalProperties: {type: array, items: {type: [number, "null"]}}
        marks: {type: array, items: {$ref: "#/components/schemas/Mark"}}
    Mark: {type: object, additionalProperties: false, required: [at_ms, text], properties: {at_ms: {type: integer, description: Unix ms}, text: {type: string}, by: {type: string}, kind: {type: string, enum: [restart, election], description: "set on automatic marks, which only a history contains"}, server: {type: string, description: "the server that restarted or was elected"}}}
    Times:
      type: object
      additionalProperties: false
      required: [bounds_ms, wait, work]
      properties:
        bounds_ms: {type: array, items: {type: number}, description: "upper bound of each bucket except the last, which is unbounded"}
        wait: {$ref: "#/components/schemas/Histogram"}
        work: {$ref: "#/components/schemas/Histogram"}
    Histogram: {type: object, additionalProperties: false, required: [counts, p50_ms, p99_ms], properties: {counts: {type: array, items: {type: integer}}, p50_ms: {type: number}, p99_ms: {type: number}}}
    Workers:
      type: object
      additionalProperties: false
      required: [workers, need, gone]
      properties:
        workers:
          type: array
          items:
            type: object
            additionalProperties: false
            required: [address, since_ms, taken_total, queues, waiting, held, held_count]
            properties:
              name: {type: string, description: "the name that the worker gave itself"}
              address: {type: string}
              user: {type: string}
              since_ms: {type: integer, description: Unix ms}
              taken_total: {type: integer}
              failed_total: {type: integer, description: "failed attempts at the jobs that it took, whichever connection reported them"}
              last_taken_ms: {type: integer, description: Unix ms}
              queues: {type: array, items: {type: string}}
              queues_escaped: {type: array, items: {type: string}, description: "exact, percent-encoded names; present if any name is not valid UTF-8"}
              waiting: {type: boolean}
              held_count: {type: integer}
              free_slots: {type: integer, description: "present if a worker's slots share the connection, which then stands for this many idle workers and held_count busy ones"}
              held:
                type: array
                items:
                  type: object
                  additionalProperties: false
                  required: [queue, queue_escaped, id, held_ms, deliveries]
                  properties: {queue: {type: string}, queue_escaped: {type: string}, id: {type: integer, format: int64}, held_ms: {type: integer}, lease_ms: {type: integer}, deliveries: {type: integer}, class: {type: string, description: "the job class (requires see)"}}
        need:
          type: array
          description: "workers required (arrival rate × mean processing time) and connected, per queue; mean_ms and needed are 0 if that time is unknown"
          items:
            type: object
            additionalProperties: false
            required: [queue, queue_escaped, in_per_s, mean_ms, needed, there]
            properties: {queue: {type: string}, queue_escaped: {type: string}, in_per_s: {type: number}, mean_ms: {type: number}, needed: {type: number}, there: {type: integer}, paused: {type: boolean}, waiting_for_store: {type: integer, description: "further workers, which take no jobs because they wait for a store"}}
        store_wait: {$ref: "#/components/schemas/StoreWait"}
        waiting_for_store:
          type: array
          description: "each worker process that waits for a store; it need not be among the workers"
          items:
            type: object
            additionalProperties: false
            required: [address, queues, store, since_ms]
            properties: {address: {type: string}, user: {type: string}, name: {type: string}, queues: {type: array, items: {type: string}}, queues_escaped: {type: array, items: {type: string}}, store: {enum: [database, redis, results]}, since_ms: {type: integer, description: "Unix ms"}}
        gone:
          type: array
          description: "workers that disconnected in the last hour"
          items:
            type: object
            additionalProperties: false
            required: [address, queues, ended_ms, returned]
            properties: {address: {type: string}, user: {type: string}, name: {type: string}, queues: {type: array, items: {type: string}}, queues_escaped: {type: array, items: {type: string}}, ended_ms: {type: integer, description: "Unix ms"}, returned: {type: integer, description: "number of messages requeued"}, failed_total: {type: integer}}
    Connections:
      type: object
      additionalProperties: false
      required: [connections]
      properties:
        connections:
          type: array
          items:
            type: object
            additionalProperties: false
            required: [address, since_ms]
            properties: {address: {type: string}, user: {type: string}, since_ms: {type: integer, description: Unix ms}}
        next: {$ref: "#/components/schemas/Next"}
    Replication:
      type: object
      additionalProperties: false
      required: [role, lsn, chain, synced_lsn, slaves]
      properties:
        role: {enum: [master, slave]}
        sid: {type: integer}
        node: {type: string, description: "ID of this data directory's log"}
        history: {type: string, description: "ID shared by all replicas of the same data"}
        epoch: {type: integer}
        epochs:
          type: array
          description: "recent epochs, oldest first"
          items: {type: object, additionalProperties: false, properties: {number: {type: integer}, nonce: {type: string}, lsn: {type: integer, description: "LSN of the epoch's first record"}}}
        lsn: {type: integer, description: "sequence number of the last record"}
        chain: {type: integer, description: "running checksum of all records"}
        synced_lsn: {type: integer, description: "LSN of the last fsynced record"}
        min_slaves:
          type: object
          description: "present if -min-slaves is set"
          additionalProperties: false
          properties: {needed: {type: integer}, state: {enum: ["on", degraded, refusing]}, lsn: {type: integer}, late_total: {type: integer}, timeout_ms: {type: integer}}
        master:
          type: object
          description: "present on slaves"
          additionalProperties: false
          required: [address, state, since_ms, lsn, lag_records]
          properties:
            address: {type: string}
            sid: {type: integer}
            state: {$ref: "#/components/schemas/SlaveState"}
            since_ms: {type: integer, description: "time spent in this state"}
            lsn: {type: integer}
            lag_records: {type: integer}
            lag_bytes: {type: integer}
            lag_seconds: {type: number}
            error: {type: string, description: "why replication has stopped"}
            refused: {type: object, additionalProperties: false, properties: {code: {type: string}, own_records: {type: integer}, common_lsn: {type: integer}, text: {type: string}}}
            copy_done_bytes: {type: integer}
            copy_size_bytes: {type: integer}
            reconnects_total: {type: integer}
        slaves:
          type: array
          items:
            type: object
            additionalProperties: false
            required: [sid, state, since_ms, applied_lsn, durable_lsn, lag_records]
            properties:
              sid: {type: string}
              address: {type: string}
              version: {type: string}
              state: {$ref: "#/components/schemas/SlaveState"}
              since_ms: {type: integer, description: "time spent in this state"}
              applied_lsn: {type: integer}
              durable_lsn: {type: integer}
              error: {type: string, description: "why a slave that is gone or lost was last refused"}
              lag_records: {type: integer}
              lag_bytes: {type: integer}
              lag_seconds: {type: number}
              copy_done_bytes: {type: integer}
              copy_size_bytes: {type: integer}
    SlaveState: {enum: [connecting, refused, copying, following, gone, lost]}
    Role:
      type: object
      additionalProperties: false
      required: [path, role, changed, epoch, lsn, missing_records]
      properties:
        path: {type: string, description: "the data directory"}
        role: {enum: [master, slave]}
        master: {type: string}
        changed: {type: boolean}
        epoch: {type: integer}
        lsn: {type: integer}
        was_slave_of: {type: string}
        missing_records: {type: integer, description: "records on the old master that this server lacks"}
        aborted_batches: {type: integer, description: "unfinished batches that the promotion has aborted, because they may lack members"}
        warning: {type: string}
    Cluster:
      type: object
      additionalProperties: false
      required: [role]
      properties:
        role: {enum: [leader, follower, joining, alone], description: "alone means that the server is not in a cluster"}
        address: {type: string}
        leader: {type: string, description: "omitted if there is no leader"}
        reason: {type: string, description: "why the node is still joining"}
        advice: {type: string, description: what to do if there is no leader}
        format: {type: integer, description: "the active data format"}
        format_held_by: {type: string, description: "the members that hold back a newer format, and why"}
        timeout_ms: {type: integer, description: "this node's -cluster-timeout"}
        frequent_leader_changes: {type: integer, description: "unplanned changes of leader in the last 30 minutes; omitted if fewer than 3. They affect no member's state"}
        differences:
          type: array
          description: "what reachable members should have in common with the leader, but do not; it does not affect their state"
          items:
            type: object
            additionalProperties: false
            required: [address, name, text]
            properties:
              address: {type: string, description: "the member that differs"}
              name: {type: string, description: "a flag such as sync, or users, passwords, ca or tls-ca"}
              value: {type: string, description: "the member's value; only for a setting"}
              leader_value: {type: string, description: "the leader's value; only for a setting"}
              text: {type: string, description: "the difference, in words"}
        pending_restarts:
          type: array
          description: "reachable members whose configuration file has settings that they do not use yet; it does not affect their state"
          items:
            type: object
            additionalProperties: false
            required: [address, settings]
            properties:
              address: {type: string}
              settings: {type: array, items: {type: string}, description: "the flags that a restart would change"}
        members:
          type: array
          items:
            type: object
            additionalProperties: false
            required: [id, address, voter, reachable, lsn, lag_records]
            properties:
              id: {type: string}
              address: {type: string}
              voter: {type: boolean, description: "whether the node counts toward quorum"}
              reachable: {type: boolean}
              version: {type: string}
              lsn: {type: integer}
              lag_records: {type: integer}
              lag_ms: {type: integer, description: "how long the node has not kept up; omitted for the first few seconds"}
              slow_sync_ms: {type: integer, description: "about how long the node's fsyncs take; omitted unless its disk is slow"}
              reload_error: {type: string, description: "why the node's last reload of users and certificates failed"}
              state: {enum: [ok, electing, catching_up, stalled, faulty, unreachable], description: "all but ok and electing come with an error"}
              error: {type: string}
              advice: {type: string}
              forwarded_clients: {type: integer, description: "memcached connections that the node now forwards to the leader; omitted if the node is unreachable"}
    Schedule:
      type: object
      additionalProperties: false
      required: [queue, line]
      properties:
        name: {type: string}
        queue: {type: string}
        queue_escaped: {type: string, description: "percent-encoded queue name, for names with arbitrary bytes"}
        line: {type: string, description: "schedule in crontab syntax, such as 0 3 * * *"}
        body: {type: string, description: "required unless body_base64 is given; may be empty, but not null"}
        body_base64: {type: string}
        flags: {type: integer}
        priority: {type: integer}
        ttl_ms: {type: integer}
        missed: {enum: [once, skip]}
        paused: {type: boolean}
        next: {type: string}
        last: {type: string}
        last_id: {type: integer}
        legacy_days: {type: boolean, description: "only in responses: added by an earlier release, and runs when either day field matches although crontab requires both"}
        coming: {type: array, items: {type: string}, description: "the next runs, at most 24"}
        runs:
          type: array
          description: "the last 20 runs since startup, oldest first"
          items:
            type: object
            additionalProperties: false
            required: [at, state]
            properties:
              at: {type: string}
              id: {type: integer, format: int64, description: "message ID"}
              state: {enum: [ready, delayed, reserved, dead, done, skipped], description: "message state; done means acknowledged, deleted or expired; skipped means that the queue rejected it"}
    Change:
      type: object
      additionalProperties: false
      required: [at_ms, who, from, do, result]
      properties:
        at_ms: {type: integer, description: Unix ms}
        who: {type: string, description: "user name; empty for anonymous requests"}
        from: {type: string, description: "client address"}
        via: {type: string, description: "the client's User-Agent"}
        do: {type: string, description: "pause, redrive, set, …"}
        action: {type: string, description: "add or remove, if do is \"change members\""}
        queue: {type: string}
        text: {type: string, description: "details of the change"}
        result: {type: string, description: "ok, or the error"}
