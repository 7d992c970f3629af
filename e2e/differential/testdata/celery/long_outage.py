"""The application of long_outage_test.go. Run it to send a task for each line of its input."""
import sys
import time

from django.db import connection
from outage import app, log


@app.task(name="timed")
def timed(name: str) -> None:
    log(f"start {name} {time.time()}")
    if name.startswith("declined"):
        raise ValueError("declined")
    if not name.startswith("trickle"):
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO orders DEFAULT VALUES")
    log(f"end {name} {time.time()}")


if __name__ == "__main__":
    for line in sys.stdin:
        timed.apply_async([line.strip()], qserver_group="group" if line.startswith("group") else None)
