"""The process and the directory of qserver.testing's server."""

import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

DIRECTORY_PREFIX = "qserver-testing-"
_WAIT_LIMIT = 30.0  # seconds
_ANY_PORT = "127.0.0.1:0"
_MAX_PARENT = 64  # bytes. With the rest of its path, the socket must fit in the 103 that macOS allows
_ADVICE = (
    "run `go install ./cmd/qserver` in a clone of qserver's repository (see its docs/install.md), "
    "and then put the binary on PATH, or set QSERVER_BIN to its path"
)

# It reads the ID of each new server. Its input ends when the test process does, even after kill -9.
_WATCHDOG = 'while read -r line; do pid=$line; done; [ -z "$pid" ] || kill -9 "$pid"; rm -rf "$1"'


def polls(goal: str) -> Iterator[None]:
    """Yields at short intervals, and raises if the caller's loop lasts too long."""
    deadline = time.monotonic() + _WAIT_LIMIT
    while time.monotonic() < deadline:
        yield
        time.sleep(0.002)
    raise TimeoutError(f"the test server did not {goal} within {_WAIT_LIMIT:g} seconds")


def _environment() -> dict[str, str]:
    """Omits the variables that the server would read as flags."""
    return {name: value for name, value in os.environ.items() if not name.startswith("QSERVER_")}


def _find_binary() -> str:
    name = os.environ.get("QSERVER_BIN") or "qserver"
    if not (path := shutil.which(name)):
        raise RuntimeError(f"cannot find the server's binary {name}: {_ADVICE}")

    try:
        output = subprocess.run(
            [path, "-version"], stdin=subprocess.DEVNULL, capture_output=True, env=_environment(), timeout=_WAIT_LIMIT,
        ).stdout.decode(errors="replace")
    except (OSError, subprocess.TimeoutExpired) as error:
        raise RuntimeError(f"cannot run {path} ({error}): {_ADVICE}") from None

    version = re.match(r"qserver v?(\d+)\.", output)
    if not version or int(version[1]) < 2:
        raise RuntimeError(f"{path} is not qserver 2.0 or later (its version is {output.strip()[:80]!r}): {_ADVICE}")
    return os.path.abspath(path)


class ServerProcess:
    """Each start has empty data and the same addresses.

    The children have their own sessions, so that Ctrl-C in a debugger stops neither.
    """

    def __init__(self) -> None:
        self._binary = _find_binary()
        fits = len(os.fsencode(tempfile.gettempdir())) <= _MAX_PARENT
        self._directory = Path(tempfile.mkdtemp(prefix=DIRECTORY_PREFIX, dir=None if fits else "/tmp"))
        self.socket = str(self._directory / "socket")
        self._log = self._directory / "log"
        self._admin = _ANY_PORT

        self._server: subprocess.Popen[bytes] | None = None
        self._watchdog = subprocess.Popen(
            ["/bin/sh", "-c", _WATCHDOG, "sh", self._directory], bufsize=0, env={"PATH": os.defpath},
            stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True,
        )

    def restart(self) -> str:
        """Returns the address of the HTTP port."""
        try:
            self._admin = self._start(self._admin)
        except RuntimeError:
            if self._admin == _ANY_PORT:
                raise
            self._admin = self._start(_ANY_PORT)  # another process can take the port between two servers
        return self._admin

    def relay(self, database_url: str, server_url: str) -> None:
        """Only the URLs select the database and the server: PGHOST and the like could name real ones."""
        environment = {name: value for name, value in _environment().items() if not re.match("PG(?!PASS)", name)}
        environment.update(DATABASE_URL=database_url, QSERVER_URL=server_url, QSERVER_CONFIG=os.devnull)
        result = subprocess.run(
            [self._binary, "relay", "-once"], env=environment, stdin=subprocess.DEVNULL, capture_output=True,
            timeout=_WAIT_LIMIT,
        )
        if result.returncode:
            raise RuntimeError(f"`qserver relay -once` failed:\n{result.stderr.decode(errors='replace')}")

    def close(self) -> None:
        # A forked child may hold the watchdog's input open, so closing that would not be enough.
        self._stop()
        shutil.rmtree(self._directory, ignore_errors=True)
        with self._watchdog:
            self._watchdog.kill()

    def _start(self, admin: str) -> str:
        self._log.write_bytes(b"")
        if self._server and self._server.poll() is None:
            assert self._server.stdin
            with suppress(BrokenPipeError):  # it has just exited, which the loop below reports
                self._server.stdin.write(b"\n")  # makes it start over, which is faster than a new process
        else:
            self._server = self._spawn(admin)

        try:
            for _ in polls("start"):
                exited = self._server.poll() is not None
                text = self._log.read_text(errors="replace")
                if ready := re.search(r'(?s)admin port open" address=(\S+).*msg=ready', text):
                    return ready[1]
                if exited:
                    break
            raise RuntimeError(f"the test server exited with status {self._server.returncode}")
        except BaseException as error:
            self._stop()
            error.add_note(self._log.read_text(errors="replace"))
            raise

    def _spawn(self, admin: str) -> subprocess.Popen[bytes]:
        self._stop()
        with open(self._log, "ab") as output:
            server = subprocess.Popen(
                [self._binary, "test-server", "-socket", self.socket, "-admin", admin], cwd=self._directory,
                env=_environment(), bufsize=0, stdin=subprocess.PIPE, stdout=output, stderr=output, start_new_session=True,
            )
        self._watch(str(server.pid))
        return server

    def _stop(self) -> None:
        if self._server:
            with self._server:  # closes its input, and waits for it
                self._server.kill()
                self._watch("")

    def _watch(self, pid: str) -> None:
        assert self._watchdog.stdin
        with suppress(BrokenPipeError):  # a test may have ended all child processes
            self._watchdog.stdin.write(f"{pid}\n".encode())
