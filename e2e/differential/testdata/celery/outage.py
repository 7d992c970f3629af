"""The application of the table of outages. TEST_STORE says what it keeps in the store. Run it to send the backlog."""
import os
import time
from pathlib import Path

from celery import Celery, Task, signals

STORE, SOCKETS = os.environ["TEST_STORE"], os.environ.get("TEST_POSTGRES")
POSTGRES = f"postgresql+psycopg2://app@/app?host={SOCKETS}"
ON_QSERVER = os.environ["TEST_BACKEND"] == "qserver"
if ON_QSERVER:
    import qserver.celery  # noqa: F401

if STORE.startswith("django"):
    os.environ["DJANGO_SETTINGS_MODULE"] = "outage_settings"
    import django
    from django.core.management import call_command
    from django.db import connection

    django.setup()

results = {"redis": os.environ.get("TEST_REDIS"), "sqlalchemy": f"db+{POSTGRES}", "django-db": "django-db"}
broker = f"sqla+{POSTGRES}" if os.environ["TEST_BACKEND"] == "database" else os.environ["TEST_URL"]
app = Celery("outage", broker=broker, backend=results.get(STORE))
ACKS_EARLY = STORE == "django-early-acks"
if ACKS_EARLY:
    app.conf.task_acks_late = False


def log(event: str) -> None:
    with open(os.environ["TEST_LOG"], "ab", buffering=0) as file:
        file.write(f"{event}\n".encode())


@app.task(name="numbered")
def numbered(number: int) -> None:
    if number >= 10:
        log("waiting")
        while not Path(os.environ["TEST_DIR"], "down").exists():
            time.sleep(0.02)

    if STORE not in results:
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO runs VALUES (%s)", [number])
    log(f"ran {number}")


@app.task(name="retried", bind=True, autoretry_for=[Exception], max_retries=1, default_retry_delay=0)
def retried(self: Task, number: int) -> None:
    log(f"attempt {number}")
    if not self.request.retries:
        raise OSError("its own failure")
    numbered.run(number)


@app.task(name="filler", ignore_result=True)
def filler() -> None:
    """Fills the control's prefetch window, so that every numbered task has started when its queue is empty."""


@signals.task_failure.connect
@signals.task_internal_error.connect
def note_failure(args: list[int], **_: object) -> None:
    if args and (ACKS_EARLY or not ON_QSERVER):  # otherwise it leaves a dead letter
        log(f"failed {args[0]}")


if __name__ == "__main__":
    if STORE == "django-db":
        call_command("migrate", verbosity=0)
    for number in range(1, int(os.environ["TEST_JOBS"]) + 1):
        app.tasks[os.environ.get("TEST_JOB", "numbered")].delay(number)
    for _ in range(0 if ON_QSERVER else 20):
        filler.delay()
