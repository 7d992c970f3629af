import os
import subprocess
import sys
import unittest

import qserver.celery  # noqa: F401
from celery import Celery, group
from celery.exceptions import ChordError


class Unavailable(unittest.TestCase):
    """celery_control_test.go supplies a server that refuses remote control, and the reason as TEST_REASON."""

    def test_commands_raise(self):
        app = self.enterContext(Celery(broker=os.environ["QSERVER_URL"], backend="cache+memory://", set_as_current=False))
        for call in app.control.ping, lambda: app.control.revoke("id"):
            self.assertRaisesRegex(NotImplementedError, "remote control .* is unavailable: .*" + os.environ["TEST_REASON"], call)
        status = subprocess.run([sys.executable, "-m", "celery", "-A", "tasks", "status"], capture_output=True, text=True)
        self.assertEqual(status.returncode, 1)
        self.assertRegex(status.stderr, "^Error: remote control .*\n$")
        if hasattr(app.backend, "_handle_group_chord_error"):  # since Celery 5.6
            body = group([app.signature("task"), app.signature("task")], app=app)
            results = body.freeze().results
            try:
                raise ChordError("failed")
            except ChordError as error:
                app.backend.chord_error_from_stack(body, error)
            self.assertEqual([result.state for result in results], ["FAILURE"] * 2)
