"""An application that does not import qserver. Its result backend is down while the file TEST_LOG.down exists."""
import os

from celery import Celery, Task
from celery.backends.cache import CacheBackend


def log(event: str) -> None:
    with open(os.environ["TEST_LOG"], "ab", buffering=0) as file:
        file.write(f"{event}\n".encode())


class Database(CacheBackend):
    """Like Celery's database backends, it raises during an outage."""

    def _store_result(self, task_id: str, result: object, state: str, *args: object, **kwargs: object) -> None:
        if os.path.exists(os.environ["TEST_LOG"] + ".down"):
            raise ConnectionError("the database is down")
        log(f"{task_id} {state}")


app = Celery("plain", backend="plain:Database+memory://")
tracked = app.task(log, name="tracked", track_started=True)
untracked = app.task(log, name="untracked")


@app.task(name="retried", bind=True)
def retried(task: Task, _event: str) -> None:
    raise task.retry(countdown=0, queue=task.request.delivery_info["routing_key"] + ".retries")
