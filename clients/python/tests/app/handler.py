"""Handlers that log to $TEST_LOG. A job is "wait FILE", "gil FIFO", "fail MESSAGE" or "exit"; any other does nothing."""
import ctypes
import hashlib
import os
import signal
import sys
import time


def log(line):
    with open(os.environ["TEST_LOG"], "ab", buffering=0) as file:
        file.write(line.encode() + b"\n")


def perform(body):
    digest = hashlib.sha256(body).hexdigest()
    log(f"start {digest}")
    action, _, rest = body.partition(b" ")
    while action == b"wait" and not os.path.exists(rest):
        time.sleep(0.05)
    if action == b"gil":
        ctypes.PyDLL(None).open(rest, os.O_RDONLY)
    if action == b"fail":
        raise RuntimeError(rest.decode())
    if body.startswith(b"exit"):
        sys.exit(0)
    log(f"end {digest}")


def forks(job):
    """Forks a child that exits, and one that must die of SIGTERM."""
    if not (child := os.fork()):
        sys.exit(3)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 3
    if not (child := os.fork()):
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGTERM
    work(job)


def kills(job):
    if job.body == b"kill":
        os.kill(os.getpid(), signal.SIGKILL)
    work(job)


def work(job):
    perform(job.body)
