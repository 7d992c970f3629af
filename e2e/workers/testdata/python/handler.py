"""The handler that e2e/workers/doc.go specifies."""
import hashlib
import json
import os
import sys
import time

import qserver


def log(line):
    with open(os.environ["TEST_LOG"], "ab", buffering=0) as file:
        file.write(line.encode() + b"\n")


def perform(body, details="", is_lost=None):
    digest = hashlib.sha256(body).hexdigest()
    log(f"start {digest} {details}".rstrip())
    action, _, rest = body.partition(b" ")
    while action == b"wait" and not os.path.exists(rest):
        start = time.monotonic()
        time.sleep(0.05)
        if time.monotonic() - start < 0.049 and "gevent.monkey" not in sys.modules:  # gevent's timers use a cached clock
            raise RuntimeError("the sleep ended early")
    if action == b"stop":
        while not is_lost():
            time.sleep(0.02)
        log(f"signaled {digest}")
        if rest == b"raise":
            raise RuntimeError("stopped")
        if rest == b"ignore":
            time.sleep(3600)
    if action == b"signal":
        log(f"{body.decode()} {os.getpid()}")
        os.kill(os.getpid(), int(rest))
    if action == b"fail":
        raise RuntimeError(rest.decode())
    if body.startswith(b"exit"):
        sys.exit(0)
    log(f"end {digest}")


def work(job):
    details = dict(queue=job.queue, id=job.id, attempt=job.attempt, trace=job.trace, error=job.previous_error)
    details |= dict(last_attempt=job.last_attempt, enqueued_ms=round(job.enqueued_at.timestamp() * 1000))
    perform(job.body, json.dumps(details | dict(group=job.group, key=job.key)), job.is_lost)
    if job.body.startswith(b"never "):
        raise qserver.PermanentError from RuntimeError(job.body[6:].decode())
    if job.body.startswith(b"later "):
        raise qserver.RetryLater(float(job.body[6:]))
    if job.body.startswith(b"cancel "):
        qserver.Client(job.body[7:].decode()).cancel_batch(job.batch)
        raise RuntimeError("gave up")
