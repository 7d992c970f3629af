"""Celery's events. Each test has a prefix of its own, so it sees only its own workers."""
import signal
import subprocess
import sys
import threading
from unittest import mock

import qserver.celery
from celery import Celery
from qserver.celery import _event_mailboxes, _event_sender

from .server import Server
from .test_control import Base

DIRECTORY = "celery.pidbox.celeryev.pidbox"
MAILBOX = DIRECTORY + ".worker.0"


class Events(Base):
    pool = "prefork"

    def setUp(self):
        super().setUp()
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

    def frozen_receiver(self):
        dump = self.spawn("-m", "celery", "-A", "tasks", "events", "--dump", stdout=subprocess.DEVNULL, QSERVER_URL=self.url)
        self.eventually(self.left, {DIRECTORY: 1})
        dump.send_signal(signal.SIGSTOP)
        return dump

    def test_worker_is_silent_until_it_is_asked(self):
        with mock.patch("qserver.celery._events.wake_workers"):
            everything, succeeded = self.capture(), self.capture(routing_key="task.succeeded")
            worker = self.start()
            self.send("unseen")
            self.wait_counts()
            self.await_ping()
            self.emit("custom-mark")
            self.await_types(everything, "custom-mark")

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
        self.eventually(lambda: self.ping(timeout=1), ["w@test"])

    def test_receiver_wakes_a_later_worker(self):
        self.enterContext(mock.patch("qserver.celery._event_receiver._RENEWAL", 0.1))
        events = self.capture()
        self.start()
        self.eventually(lambda: {(event["type"], event["hostname"]) for event in events}, {("worker-heartbeat", "w@test")})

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
        script = """if True:
            import multiprocessing, os, sys, tasks
            from qserver.celery import _event_sender
            _event_sender._INTERVAL = _event_sender._EXIT_WAIT = 200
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

    def test_backlog_of_a_frozen_receiver_disappears(self):
        dump = self.frozen_receiver()
        self.emit("custom")
        self.eventually(self.left, {DIRECTORY: 1, MAILBOX: 1})

        with mock.patch.object(_event_mailboxes, "LIFETIME", 0):
            self.eventually(self.left, {DIRECTORY: 1})
            self.emit("custom")
            self.eventually(self.left, {})

        dump.send_signal(signal.SIGCONT)
        self.eventually(self.left, {DIRECTORY: 1})

    def test_sender_leaves_nothing_unread_at_exit(self):
        self.frozen_receiver()
        self.emit("custom")
        self.eventually(self.left, {DIRECTORY: 1, MAILBOX: 1})
        with mock.patch.object(_event_sender, "_EXIT_WAIT", 0):
            _event_sender.flush()
        self.eventually(self.left, {DIRECTORY: 1})
        self.assertEqual(self.client.counts(self.prefix + DIRECTORY).delayed, 1)

    def test_wrong_clock_removes_no_receiver(self):
        pool = self.enterContext(qserver.Client(self.url))._pool
        mailboxes = _event_mailboxes.EventMailboxes(pool, DIRECTORY)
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
