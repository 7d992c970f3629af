"""The producer that e2e/workers/doc.go specifies. With the argument "celery", it sends tasks."""
import base64
import json
import sys
from contextlib import nullcontext
from datetime import UTC, datetime

import qserver

client = qserver.Client()


def enqueue(queue, bodies, bulk, options):
    if options.get("cancel"):
        return [client.cancel(queue, options["key"])]
    if options.get("cancel_batch"):
        return client.cancel_batch(options["batch"])
    if options.get("batch_info"):
        status = client.batch_info(options["batch"])
        return [status.state, status.canceled]
    if "at" in options:
        options["at"] = datetime.fromtimestamp(options["at"], UTC)
    unique = options.pop("unique", False)
    if bulk:
        kind = qserver.GroupedMessage if options.keys() & {"group", "key", "at"} else qserver.Message
        return (client.add_many if unique else client.enqueue_many)(kind(queue, body, **options) for body in bodies)
    if unique:
        return [client.add(queue, bodies[0], **options)]
    return [client.enqueue(queue, bodies[0], **options)]


def send_tasks(queue, bodies, bulk, options):
    import tasks

    grouping = {"qserver_" + name: value for name, value in options.items() if name.startswith("group")}
    task = tasks.persistent if grouping else tasks.perform
    with qserver.celery.bulk() if bulk else nullcontext():
        for body in bodies:
            task.apply_async([body.decode()], queue=queue, countdown=options.get("delay"), **grouping)
    return []


send = send_tasks if "celery" in sys.argv else enqueue
for request in map(json.loads, sys.stdin):
    try:
        bodies = [base64.b64decode(body or "") for body in request["bodies"] or []]
        response = {"ids": send(request["queue"], bodies, request.get("bulk"), request.get("options") or {})}
    except Exception as error:
        response = {"error": f"{type(error).__name__}: {error}"}
    print(json.dumps(response), flush=True)
