"""Celery's events. Each test has a prefix of its own, so it sees only its own workers."""
import json
import sys
import threading
from unittest import mock

import qserver.celery
from celery import Celery
from qserver.celery import _control, _event_mailboxes, _event_sender

from .server import Server
from .test_control import Base

DIRECTORY = "celery.pidbox.celeryev.pidbox"
MAILBOX = DIRECTORY + ".worker.0"
# For other processes, so that they outwait a receiver on a slow host.
PATIENCE = """from qserver.celery import _event_mailboxes, _event_sender
_event_mailboxes.LIFETIME = _event_sender._EXIT_WAIT = 1000
"""


class Events(Base):
    def setUp(self):
        super().setUp()
        self.enterContext(mock.patch.object(_event_mailboxes, "LIFETIME", 1000))
        self.enterContext(mock.patch.object(_event_sender, "_INTERVAL", 0.02))
        self.enterContext(mock.patch.object(_event_sender, "_EXIT_WAIT", 0))
        self.enterContext(mock.patch("qserver.celery._event_receiver._POLL", 0.02))
        self.addCleanup(_event_sender.flush)

    def capture(self, app=None, **options):
        """Returns the list to which a new receiver appends its events."""
        app, events, ready = app or self.app, [], threading.Event()
        receiver = app.events.Receiver(self.enterContext(app.connection()), handlers={"*": events.append}, **options)
        receiver.on_iteration = ready.set
        thread = threading.Thread(target=lambda: list(receiver.consume(safety_interval=0.02)))
        thread.start()
        self.addCleanup(thread.join)
        self.addCleanup(setattr, receiver, "should_stop", True)
        self.assertTrue(ready.wait(120))
        return events

    def emit(self, kind, app=None, **fields):
        with (app or self.app).events.default_dispatcher() as dispatcher:
            dispatcher.send(kind, **fields)

    def await_types(self, events, *types):
        self.eventually(lambda: [event["type"] for event in events], list(types))

    def mailboxes(self, url=None):
        return _event_mailboxes.EventMailboxes(self.enterContext(qserver.Client(url or self.url))._pool, DIRECTORY)

    def test_worker_is_silent_until_it_is_asked(self):
        self.enterContext(mock.patch("qserver.celery._event_receiver._RENEWAL", 0.5))
        wake = self.enterContext(mock.patch("qserver.celery._events.wake_workers"))
        everything, succeeded = self.capture(), self.capture(routing_key="task.succeeded")
        script = PATIENCE + """if True:
            import atexit, os, celery.__main__, celery.signals
            def restart():  # as on SIGHUP, no other exit function runs, so the senders must have finished
                os._exit(len(_event_sender._senders))
            celery.signals.worker_shutting_down.connect(lambda **_: atexit.register(restart), weak=False)
            celery.__main__.main()"""
        worker = self.spawn("-c", script, "-q", "-A", "tasks", "worker", "-c", "1", "-n", "w@test", QSERVER_URL=self.url)
        self.send("unseen")
        self.wait_counts()
        self.await_ping()
        self.emit("custom-mark")
        self.await_types(everything, "custom-mark")

        wake.side_effect = _control.wake_workers
        self.eventually(lambda: {(event["type"], event["hostname"]) for event in everything[1:]}, {("worker-heartbeat", "w@test")})
        wake.side_effect = None

        self.control.enable_events()
        self.await_ping()
        task = self.send("seen")
        self.eventually(lambda: [event["uuid"] for event in succeeded], [task])

        worker.terminate()
        self.assertEqual(worker.wait(120), 0)
        self.assertNotIn("celery.pidbox", self.left())
        kinds = ["custom-mark", "task-received", "task-started", "task-succeeded", "worker-offline"]
        self.eventually(lambda: [event["type"] for event in everything if event["type"] != "worker-heartbeat"], kinds)

    def await_ping(self):
        self.assertEqual(self.ping(), ["w@test"])

    def test_retry_does_not_wait_for_the_next_batch(self):
        self.enterContext(mock.patch.object(_event_sender, "_INTERVAL", 1000))
        events = self.capture()
        self.emit("custom")
        self.await_types(events, "custom")
        self.emit("task-retried")
        self.await_types(events, "custom", "task-retried")

        with self.app.connection() as connection, self.app.events.Dispatcher(connection, buffer_group=["task"]) as prefork:
            prefork.send("task-retried")
            prefork.flush()
        self.await_types(events, "custom", "task-retried", "task-retried")

    def test_repeated_enable_events_skips_the_workers_that_have_them(self):
        self.enterContext(mock.patch("qserver.celery._control._REPEAT", 1000))
        directory = self.enterContext(self.app.connection()).default_channel.directory("celery")
        for in_effect in {"enable_events"}, set():
            with mock.patch("qserver.celery._heartbeats.in_effect", in_effect):
                directory.announce(directory.claim("worker", 1000), "w@test", 1000)

        for _ in range(3):
            self.control.enable_events()
        self.assertEqual([self.left()[f"celery.pidbox.worker.{slot}"] for slot in (0, 1)], [1, 3])

    def test_routing_keys_and_prefixes(self):
        other = self.enterContext(Celery(broker=self.url, set_as_current=False))
        other.conf.broker_transport_options = {"global_keyprefix": "other."}
        one_word, any_words, prefixed = self.capture(routing_key="a.*"), self.capture(routing_key="a.#"), self.capture(other)

        for kind in "b-c", "a", "a-b-c", "a-b":
            self.emit(kind)
        self.await_types(one_word, "a-b")
        self.await_types(any_words, "a", "a-b-c", "a-b")
        self.emit("elsewhere", other)
        self.await_types(prefixed, "elsewhere")

    def test_producer_and_its_children_flush_at_exit(self):
        events = self.capture()
        script = PATIENCE + """if True:
            import multiprocessing, os, sys, tasks
            _event_sender._INTERVAL = 1000
            tasks.app.conf.task_send_sent_event = True
            def send(name):
                for number in range(2):
                    tasks.perform.apply_async([""], task_id=f"{name}{number}")
            send("parent")
            child = multiprocessing.get_context("fork").Process(target=send, args=["child"])
            child.start()
            child.join()
            if not os.fork():
                sys.exit(send("fork"))
            os.wait()"""
        self.assertEqual(self.spawn("-c", script, QSERVER_URL=self.url).wait(120), 0)
        self.eventually(lambda: sorted(event["uuid"] for event in events), ["child0", "child1", "fork0", "fork1", "parent0", "parent1"])

    def test_frozen_server_holds_up_neither_an_event_nor_the_exit(self):
        server = Server()
        self.addCleanup(server.close)
        script = f"""if True:
            import os, signal, tasks
            from qserver.celery import _event_sender
            _event_sender._EXIT_WAIT = 0.1
            with tasks.app.events.default_dispatcher() as dispatcher:
                os.kill({server.process.pid}, signal.SIGSTOP)
                dispatcher.send("custom")"""
        self.assertEqual(self.spawn("-c", script, QSERVER_URL=server.url + "?timeout=1000").wait(120), 0)

    def test_backlog_of_a_dead_receiver_disappears(self):
        self.mailboxes().register(None)
        self.emit("custom")
        self.eventually(self.left, {DIRECTORY: 1, MAILBOX: 1})

        with mock.patch.object(_event_mailboxes, "LIFETIME", 0):
            self.eventually(self.left, {DIRECTORY: 1})
            self.emit("custom")
            self.eventually(self.left, {})

    def test_receiver_that_counted_as_dead_returns(self):
        self.enterContext(mock.patch("qserver.celery._event_receiver._RENEWAL", 0.1))
        events, mailboxes = self.capture(), self.mailboxes()
        mailboxes.run([mailboxes.cancel(DIRECTORY, "worker.0")])
        self.eventually(self.left, {DIRECTORY: 1})
        self.emit("custom")
        self.await_types(events, "custom")

    def test_sender_leaves_nothing_unread_at_exit(self):
        self.mailboxes().register(None)
        self.emit("custom")
        self.eventually(self.left, {DIRECTORY: 1, MAILBOX: 1})
        _event_sender.flush()
        self.eventually(self.left, {DIRECTORY: 1})
        self.assertEqual(self.client.counts(self.prefix + DIRECTORY).delayed, 1)

    def test_outage_costs_a_receiver_neither_its_entry_nor_a_batch(self):
        mailboxes, skipped = self.mailboxes(), 0
        mailboxes.register(None)
        self.enterContext(mock.patch.object(_event_sender, "time", mock.Mock(monotonic=lambda: skipped)))
        send = qserver._pool.Pool._send

        def interrupted(pool, call, connection):
            nonlocal skipped
            if skipped or b"an event" not in call.commands[0]:
                return send(pool, call, connection)
            connection.close()
            call.fail(qserver.Unavailable("no leader"))
            skipped = 5000
            return True

        receivers = self.enterContext(mock.patch.object(
            type(mailboxes), "receivers", autospec=True, side_effect=type(mailboxes).receivers,
        ))
        with mock.patch.object(qserver._pool.Pool, "_send", interrupted):
            for count in 1, 2:
                _event_sender.send(mailboxes.pool, DIRECTORY, b"an event", urgent=False)
                self.eventually(self.left, {DIRECTORY: 1, MAILBOX: count})
        self.assertEqual([call.kwargs["remove_dead"] for call in receivers.call_args_list], [True, False, False])

    def test_sender_without_permission_keeps_no_events(self):
        sender = _event_sender._Sender(mock.Mock(**{"receivers.side_effect": qserver.PermissionDenied("denied")}))
        sender.close(0)
        for _ in range(2):
            sender.add(bytes(_event_sender._BATCH_SIZE), urgent=False)
        with self.assertLogs("qserver", "WARNING"):
            sender.run()
        sender.add(b"later", urgent=False)
        self.assertFalse(sender._backlog)

    def test_job_log_quotes_no_event(self):
        server = Server("-job-log", "16MiB")
        self.addCleanup(server.close)
        mailboxes = self.mailboxes(server.url)
        for key, may_peek in ("peeked-batch", True), ("taken-batch", False):
            mailboxes._may_peek = may_peek
            mailboxes.send(["worker.0"], key, [b"private"])
            self.assertEqual(list(mailboxes.read("worker.0", 0)), [(key, [b"private"])])

        self.eventually(lambda: "taken-batch" in json.dumps(server.api("job-log")), True)
        self.assertNotRegex(json.dumps(server.api("job-log")), "peeked-batch|private")

    def test_wrong_clock_removes_no_receiver(self):
        mailboxes = self.mailboxes()
        mailboxes.register(None)
        with mock.patch.object(_event_mailboxes, "time", mock.Mock(time=lambda: sys.maxsize)):
            self.assertEqual(mailboxes.receivers(remove_dead=True), ["worker.0"])

    def test_backlog_in_a_process_is_bounded(self):
        backlog = _event_mailboxes.Backlog()
        with mock.patch.object(_event_mailboxes, "_MAX_BACKLOG", 4):
            self.assertEqual([backlog.add(event) for event in (b"aa", b"bb", b"cc")], [True, True, False])
        self.assertEqual(backlog.take(100), [b"bb", b"cc"])

    def test_foreign_message_blocks_no_mailbox(self):
        events = self.capture()
        with self.assertLogs("qserver", "ERROR"):
            for body in "", "no\nbatch":
                self.client.enqueue(self.prefix + MAILBOX, body)
            self.emit("custom")
            self.await_types(events, "custom")
