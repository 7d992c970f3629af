"""The application of crash_test.go. Run it to send the tasks."""
import os
import time
from pathlib import Path

from celery import Task
from outage import app, log


@app.task(name="retrying", bind=True, max_retries=None)
def retrying(self: Task, number: int) -> None:
    log("run")
    time.sleep(0.05)
    if not Path(os.environ["TEST_DIR"], "enough").exists():
        raise self.retry(countdown=0)
    log(f"done {number}")


if __name__ == "__main__":
    for number in range(1, int(os.environ["TEST_JOBS"]) + 1):
        retrying.delay(number)
