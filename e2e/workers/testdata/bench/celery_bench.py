"""The benchmark's Celery task. Without arguments this is the producer; with arguments, the celery command."""

import json
import os
import platform
import sys
import time

import celery
import redis

import qserver.celery

app = celery.Celery("bench", broker=os.environ["BENCH_URL"])
app.conf.update(task_default_queue="jobs", task_acks_late=True, task_reject_on_worker_lost=True, task_ignore_result=True)


@app.task
def log_start(number):
    with open(os.environ["BENCH_LOG"], "a") as log:
        log.write(f"{number:9d} {time.time():17.6f}\n")
    if "BENCH_HANG" in os.environ:
        time.sleep(600)


def produce(n):
    log_start.delay(0)
    start = time.perf_counter()
    for i in range(1, n + 1):
        log_start.delay(i)
    middle = time.perf_counter()
    with qserver.celery.bulk():  # has no effect on Redis
        for i in range(n + 1, 2 * n + 1):
            log_start.delay(i)
    print(json.dumps({
        "single": middle - start,
        "bulk": time.perf_counter() - middle,
        "versions": f"Celery {celery.__version__}, Python {platform.python_version()}, redis-py {redis.__version__}",
    }))


if __name__ == "__main__":
    if sys.argv[1:]:
        app.start(sys.argv[1:])
    else:
        produce(int(os.environ["BENCH_JOBS"]))
