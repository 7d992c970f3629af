"""A worker in Python: python3 worker.py QUEUE HANDLER.py

HANDLER.py defines work(job), which does one job, given as bytes, and raises an exception if the job failed. docs/workers.md has the
environment variables. This script uses the qserver package of the checkout, or else the installed one.
"""

import os
import sys
from pathlib import Path


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit("usage: python3 worker.py QUEUE HANDLER.py")
    checkout = Path(__file__).resolve().parent.parent.parent / "clients" / "python"
    if (checkout / "qserver").is_dir():
        sys.path.insert(0, str(checkout))
    from qserver import URL
    from qserver.cli import load_handler, serve

    url = URL.parse(os.environ.get("SERVER"))
    if user := os.environ.get("SERVER_USER"):
        url = url._replace(user=user, password=os.environ["SERVER_PASSWORD"])
    if ca := os.environ.get("SERVER_CA"):
        url = url._replace(tls=True, ca=ca)
    lease, backoff = float(os.environ.get("LEASE", 0)) or 30, os.environ.get("BACKOFF")
    queues, work = sys.argv[1].split("/or="), load_handler(sys.argv[2])
    serve(handler=lambda job: work(job.body), queues=queues, url=url, lease=lease, backoff=float(backoff) if backoff else None)


if __name__ == "__main__":
    main()
