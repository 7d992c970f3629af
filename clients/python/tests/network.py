"""Loopback ports that fail in various ways."""
import socket
import threading
import time
from contextlib import suppress


class Port:
    """Refuses connections."""

    def __init__(self):
        self.listener = socket.socket()
        self.listener.bind(("127.0.0.1", 0))
        self.address = "%s:%d" % self.listener.getsockname()
        self.url = f"qserver://{self.address}"
        self.sockets = []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for each in self.listener, *self.sockets:
            hang_up(each)
            each.close()


class Silent(Port):
    """Ignores new connections like a host without power, because its backlog is full."""

    def __init__(self):
        super().__init__()
        self.listener.listen(0)
        self.sockets.append(socket.create_connection(self.listener.getsockname()))


class Proxy(Port):
    """Forwards while state is "up". "frozen" discards requests, "down" hangs up, and "lossy" hangs up instead of confirming."""

    def __init__(self, server, state="up", delay=0):
        super().__init__()
        self.state, self.delay, self.accepted, self.ignored = state, delay, 0, 0
        self.forwarded = []
        self.rewrite = lambda data: data
        self.listener.listen(1000)
        threading.Thread(target=self._accept, args=(server.address.split(":"),), daemon=True).start()

    def disconnect(self):
        for each in self.sockets:
            hang_up(each)

    def _accept(self, target):
        with suppress(OSError):
            while True:
                pair = self.listener.accept()[0], socket.create_connection(target)
                self.accepted += 1
                self.sockets += pair
                for ends in pair, pair[::-1]:
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source, sink):
        with suppress(OSError):
            while (data := source.recv(1 << 16)) and self.state != "down" and not (self.state == "lossy" and data.startswith(b"HD")):
                time.sleep(self.delay)
                if self.state == "frozen":
                    self.ignored += not data.startswith(b"stats")
                else:
                    self.forwarded.append(data)
                    sink.sendall(self.rewrite(data))
        hang_up(source)
        hang_up(sink)


def hang_up(connection):
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
