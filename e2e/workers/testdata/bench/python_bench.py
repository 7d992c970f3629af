"""The benchmark's handler for Python's own worker. As a program, it is qserver-worker."""

import os
import time

from qserver import Job
from qserver.cli import main


def work(job: Job) -> None:
    with open(os.environ["BENCH_LOG"], "a") as log:
        log.write(f"{0:9d} {time.time():17.6f}\n")


if __name__ == "__main__":
    main()
