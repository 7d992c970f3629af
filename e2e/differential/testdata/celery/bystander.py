"""The application of the table of false alarms. TEST_ALARM says how its first task fails. Run it to send the tasks."""
import os

os.environ["DJANGO_SETTINGS_MODULE"] = "outage_settings"

import django  # noqa: E402
import qserver.celery  # noqa: E402, F401
from celery import Celery, signals  # noqa: E402
from django.db import connection  # noqa: E402

ALARM = os.environ["TEST_ALARM"]

django.setup()
app = Celery("bystander", broker=os.environ["TEST_URL"])


def log(event: str) -> None:
    with open(os.environ["TEST_LOG"], "ab", buffering=0) as file:
        file.write(f"{event}\n".encode())


def run(statement: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute(statement)


def use_database(name: str) -> None:
    connection.close()
    connection.settings_dict["NAME"] = name


@signals.task_prerun.connect
def renew_login(**_: object) -> None:
    if ALARM == "renewed login":
        connection.settings_dict["USER"] = "renewed"


@app.task(name="bad")
def bad() -> None:
    log("bad")
    match ALARM:
        case "dropped tenant":
            run("SELECT 'the tenant'")
            use_database("dropped")
            run("SELECT 1")
        case "placeholder":
            use_database("tenant")
            run("SELECT 1 / 0")
        case "last connection":
            run("SELECT 1 / 0")
        case "renewed login":
            run("SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(60)")  # the error of a statement timeout
        case "disabled login":
            connection.close()
            connection.settings_dict["USER"] = "disabled"
            run("SELECT 1")
        case "read-only session":
            run("SET default_transaction_read_only = on")
            run("CREATE TABLE reports ()")
        case "replica":
            run("CREATE TABLE reports ()")


@app.task(name="healthy")
def healthy(number: int) -> None:
    if ALARM in ("dropped tenant", "placeholder"):
        use_database("tenant")
    if ALARM == "disabled login":
        connection.settings_dict["USER"] = "app"
    run("SELECT 1")
    log(f"ran {number}")


if __name__ == "__main__":
    bad.delay()
    for _ in range(50):  # these need no store, so they must not pause the worker
        healthy.apply_async([0], expires=0.001)
    for number in range(1, int(os.environ["TEST_JOBS"]) + 1):
        healthy.delay(number)
