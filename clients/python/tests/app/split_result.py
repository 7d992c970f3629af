"""A task that shuts its worker down when only the length of its result has been read, as can happen with any large result."""
import fcntl
import os
import signal
import termios
import time

from billiard.connection import Connection

from tasks import app


@app.task
def split(fate):
    def send(connection, data):
        Connection._send = original
        os.write(connection.fileno(), data[:4])
        while fcntl.ioctl(connection.fileno(), termios.FIONREAD, bytes(4)) != bytes(4):
            time.sleep(0.01)
        os.kill(os.getppid(), signal.SIGTERM)
        time.sleep(3)  # lets the event loop end; the assertions hold either way
        signal.raise_signal(fate)
        os.write(connection.fileno(), data[4:])

    original, Connection._send = Connection._send, send
