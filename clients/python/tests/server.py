"""A private server for tests."""
import json
import os
import re
import shutil
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path


def binary() -> str:
    if not (path := shutil.which(os.environ.get("QSERVER_BIN", "qserver"))):
        raise RuntimeError("these tests need the server: put qserver on PATH, or set QSERVER_BIN to its path")
    return path


def environment() -> dict[str, str]:
    """Omits the variables that would configure the server."""
    return {name: value for name, value in os.environ.items() if not name.startswith("QSERVER_")}


class Server:
    def __init__(self, *flags: str | Path) -> None:
        self._dir, self._flags = Path(tempfile.mkdtemp()), flags
        self._start("127.0.0.1:0")

    def restart(self) -> None:
        """Starts the server again after it was killed."""
        self.process.wait()
        self._start(self.address)

    def _start(self, address: str) -> None:
        command = [binary(), "-listen", address, "-admin", "127.0.0.1:0", "-sync", "never", *self._flags]
        with open(self._dir / "log", "wb") as log:
            self.process = subprocess.Popen([*command, "-data", self._dir / "data"], stdout=log, stderr=log, env=environment())
        try:
            self.logged("msg=ready")
        except BaseException:
            self.close()
            raise
        self.address, self.admin = (self.logged(rf"{port} port open.* address=(\S+)")[1] for port in ("memcached", "admin"))
        self.url = f"qserver://{self.address}"

    def logged(self, pattern: str) -> re.Match[str]:
        deadline = time.monotonic() + 120
        while not (match := re.search(pattern, log := (self._dir / "log").read_text())):
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"the server did not log {pattern!r}:\n{log}")
            time.sleep(0.02)
        return match

    def api(self, path: str, method: str = "GET", body: dict | None = None) -> dict:
        url = f"http://{self.admin}/api/v1/{path}"
        request = urllib.request.Request(url, body and json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=120) as response:
            return json.load(response)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self._dir)
