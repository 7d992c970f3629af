"""Servers that fail. A call that waits when it should not takes two minutes, so that a loaded machine makes no difference."""
import asyncio
import itertools
import os
import re
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from unittest import mock

import qserver.celery
from celery import Celery
from kombu.exceptions import OperationalError
from qserver import _commands
from qserver._consumer import Consumer
from qserver._pool import Pool
from qserver._stream import Stream

from .network import Port, Proxy, Silent
from .server import Server, binary, environment
from .support import SERVER, Case

PATIENT = "?timeout=120&retry=120"


class Base(Case):
    def proxy(self, *args, **options):
        return self.enterContext(Proxy(SERVER, *args, **options))

    def connect(self, url):
        return self.enterContext(qserver.Client(url))

    def failing_ports(self):
        return self.enterContext(Port()), self.enterContext(Silent()), self.proxy("frozen")

    @contextmanager
    def promptly(self):
        def connect(pool, server, limits, hurried):  # if load made the working server slow, the others would get their full timeout
            return original(pool, server, limits, hurried and "%s:%d" % server.address != SERVER.address)

        original, start = Pool._connect, time.monotonic()
        with mock.patch.object(Pool, "_connect", connect):
            yield
        self.assertLess(time.monotonic() - start, 60)


class Client(Base):
    def slave(self):
        host, port = SERVER.admin.split(":")
        return self.enterContext(closing(Server("-sid", "2", "-mhost", host, "-mport", port)))

    def test_each_address_of_a_name_is_a_server(self):
        resolve, ports = socket.getaddrinfo, (*self.failing_ports(), self.slave(), SERVER)
        addresses = [resolve(*port.address.split(":"), 0, socket.SOCK_STREAM)[0] for port in ports]
        with mock.patch("socket.getaddrinfo", lambda host, *args: addresses if host == "queue.test" else resolve(host, *args)):
            with self.promptly():
                self.assertTrue(self.connect("queue.test:1?retry=0&timeout=120").enqueue(self.queue, ""))

    def test_tls_to_a_name_with_a_trailing_dot(self) -> None:
        cert, key = self.dir / "cert", self.dir / "key"
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=test",
                        "-addext", "subjectAltName=DNS:queue.test", "-out", cert, "-keyout", key], check=True, capture_output=True)
        server = self.enterContext(closing(Server("-tls-cert", cert, "-tls-key", key)))
        addresses = {"queue.test.": socket.getaddrinfo(*server.address.split(":"), 0, socket.SOCK_STREAM)}
        with mock.patch("socket.getaddrinfo", lambda host, *_: addresses[host]):
            self.assertTrue(self.connect(f"qservers://queue.test.:1?retry=0&timeout=120&ca={cert}").enqueue(self.queue, ""))

    def test_server_older_than_2_0_is_refused(self) -> None:
        token = subprocess.check_output([binary(), "passwd", "-token", self.dir / "users", "ann"], text=True, env=environment()).strip()
        servers = {"": SERVER, f"ann:{token}@": self.enterContext(closing(Server("-auth-file", self.dir / "users")))}
        replies = b"VERSION 1.9.0", b"VERSION 2.0.0", b"VERSION 11.0.0", b"VERSION devel", b"ERROR", b"a proxy"
        for login, reply in itertools.product(servers, replies):
            with self.subTest(reply, login=bool(login)), Proxy(servers[login]) as proxy:
                proxy.rewrite = lambda data: re.sub(rb"^VERSION \S+", reply, data)
                client = self.connect(f"qserver://{login}{proxy.address}{PATIENT}")
                if reply != b"VERSION 1.9.0":
                    self.assertTrue(client.enqueue(self.queue, ""))
                    continue

                with self.assertRaises(qserver.Refused) as caught:
                    client.enqueue(self.queue, "")
                self.assertEqual(
                    str(caught.exception),
                    f"{proxy.address}: the server runs qserver 1.9, but this package needs 2.0 or later: "
                    "upgrade the server first, as docs/upgrading.md describes",
                )
                self.assertNotIn(self.queue.encode(), b"".join(proxy.forwarded))

    def test_wrong_server_in_a_list_is_a_failed_host(self) -> None:
        refusals = ("the server runs qserver 1.9", rb"^VERSION \S+", b"VERSION 1.9.0"), ("the server is not qserver", rb"^END", b"ERROR")
        for (reason, pattern, refusal), order in itertools.product(refusals, (1, -1)):
            with self.subTest(reason, order=order), Proxy(SERVER) as wrong, Proxy(SERVER) as good:
                def refuse(data: bytes) -> bytes:
                    return re.sub(pattern, refusal, data)

                def refuse_and_restart(data: bytes) -> bytes:
                    if wrong.accepted > accepted + 1:  # a whole round has failed
                        good.state = "up"
                    return refuse(data)

                wrong.rewrite = refuse
                hosts = ",".join([wrong.address, good.address][::order])
                client = self.connect(hosts + PATIENT)
                self.assertTrue(client.enqueue(self.queue, ""))

                good.state = "down"
                with self.assertRaisesRegex(qserver.Unavailable, f"^nothing was sent.*: {wrong.address}: {reason}"):
                    self.connect(f"{hosts}?timeout=120&retry=0").enqueue(self.queue, "")

                accepted, wrong.rewrite = wrong.accepted, refuse_and_restart
                self.assertTrue(client.enqueue(self.queue, ""))

                good.rewrite = refuse
                self.assertRaisesRegex(qserver.Refused, rf":\d+: {reason}", self.connect(hosts + PATIENT).enqueue, self.queue, "")
                self.assertNotIn(self.queue.encode(), b"".join(wrong.forwarded))

    def test_error_tells_whether_an_enqueue_was_sent(self) -> None:
        refusing = self.enterContext(Port()).address
        for url, message in {
            refusing: "^nothing was sent",
            f"qservers://{self.proxy('down').address}": "^nothing was sent",
            f"{self.proxy('lossy').address},{refusing}": "^the outcome .* is unknown",
        }.items():
            with self.subTest(url), self.assertRaisesRegex(qserver.OutcomeUnknown, message):
                self.connect(f"{url}?retry=0&timeout=120").enqueue(self.queue, "")

    def test_refused_connection_leaves_an_earlier_send_unknown(self) -> None:
        for reason, pattern, refusal in (
            ("runs qserver 1.9", rb"^VERSION \S+", b"VERSION 1.9.0"),
            ("not qserver", rb"^END", b"ERROR"),
            ("password", rb"^END", b"CLIENT_ERROR unauthenticated"),
        ):
            with self.subTest(reason), Proxy(SERVER, "lossy") as proxy:
                proxy.rewrite = lambda data: re.sub(pattern, refusal, data) if proxy.accepted > 1 else data
                client = self.connect(proxy.url + PATIENT)
                self.assertRaisesRegex(qserver.OutcomeUnknown, reason, client.enqueue, self.queue, "")
                self.assertRaisesRegex(qserver.Refused, reason, client.enqueue, self.queue, "")
        self.wait_counts(ready=3)

    def test_refused_resend_leaves_an_earlier_send_unknown(self) -> None:
        async def enqueue_in_a_loop(url: str) -> None:
            async with qserver.AsyncClient(url) as client:
                await client.enqueue(self.queue, "")

        calls = (
            lambda url: self.connect(url).enqueue(self.queue, ""),
            lambda url: self.connect(url).add(self.queue, "", key=os.urandom(8).hex()),
            lambda url: self.connect(url).open_batch(self.queue, ""),
            lambda url: asyncio.run(enqueue_in_a_loop(url)),
        )
        refusals = ("full", b"NS"), ("lacks", b"CLIENT_ERROR ann lacks the right")
        for call, (reason, refusal) in itertools.product(calls, refusals):
            with self.subTest(reason), Proxy(SERVER, "lossy") as proxy:
                def refuse_resend(data: bytes) -> bytes:
                    if proxy.accepted > 1:
                        proxy.state = "up"
                    return refusal + b"\r\n" if data.startswith(b"HD") else data

                proxy.rewrite = refuse_resend
                self.assertRaisesRegex(qserver.OutcomeUnknown, reason, call, proxy.url + PATIENT)
                self.assertRaisesRegex(qserver.Refused, reason, call, proxy.url + PATIENT)

    def test_refusal_before_a_lost_reply_stays_certain(self) -> None:
        with Proxy(SERVER) as proxy, self.assertRaises(qserver.BulkError) as caught:
            replies = [b"NS\r\nSERVER_ERROR timeout\r\n", b"NS\r\n"]
            proxy.rewrite = lambda data: replies.pop(0) if data.startswith(b"HD") else data
            self.connect(proxy.url + PATIENT).enqueue_many([qserver.Message(self.queue, "")] * 2)
        self.assertEqual(list(map(type, caught.exception.errors.values())), [qserver.NotStored, qserver.OutcomeUnknown])
        self.assertIs(caught.exception.__cause__, caught.exception.errors[1])
        self.assertIn("a reply was lost", str(caught.exception))

    def test_missing_batch_stays_certain_after_a_lost_reply(self) -> None:
        proxy, replies = self.proxy(), [b"SERVER_ERROR timeout\r\n", b"CLIENT_ERROR no such batch\r\n"]
        proxy.rewrite = lambda data: replies.pop(0) if data.startswith(b"HD") else data
        self.assertRaises(qserver.BatchNotFound, self.connect(proxy.url + PATIENT).enqueue, self.queue, "")

    def test_connection_that_closed_while_idle_is_no_lost_reply(self) -> None:
        proxy = self.proxy()
        client = self.connect(proxy.url + PATIENT)
        client.ping()
        proxy.rewrite = lambda data: b"NS\r\n" if data.startswith(b"HD") else data
        proxy.disconnect()
        self.assertRaises(qserver.NotStored, client.enqueue, self.queue, "")

    def test_socket_blocks_again_after_the_check(self) -> None:
        with socket.socket() as unconnected:
            spy = mock.Mock(wraps=unconnected, **{"send.return_value": 1})
            stream = Stream(spy)
            stream.timeout = 1
            stream.is_quiet()
            stream.send(b"x")
        self.assertEqual(spy.setblocking.mock_calls, [mock.call(False), mock.call(True)])

    def test_cancel_passes_a_slave_but_is_not_repeated(self):
        master = self.proxy(delay=0.11)
        client = self.connect(f"{self.slave().address},{master.address}?retry=0")
        for key in "abc":
            self.client.enqueue(self.queue, "", key=key)
        self.assertTrue(client.cancel(self.queue, "a"))
        master.delay = 0
        master.disconnect()
        self.assertTrue(client.cancel(self.queue, "b"))
        master.state = "lossy"
        self.assertRaises(qserver.OutcomeUnknown, client.cancel, self.queue, "c")

    def test_threads_share_64_connections(self):
        proxy = self.proxy(delay=0.05)
        client = self.connect(proxy.url + PATIENT)
        with ThreadPoolExecutor(200) as threads:
            self.assertEqual(len(set(threads.map(client.enqueue, [self.queue] * 400, [""] * 400))), 400)
        self.assertLessEqual(proxy.accepted, 64)

    def test_waiting_gets_hold_up_no_enqueue(self):
        proxy = self.proxy()
        client = self.connect(proxy.url)
        with ThreadPoolExecutor(70) as threads:
            gets = [threads.submit(client.reserve, self.queue, wait=120) for _ in range(70)]
            self.eventually(lambda: proxy.accepted, 70)
            client.enqueue_many([qserver.Message(self.queue, "")] * 70)
            self.assertTrue(all(get.result() for get in gets))

    def test_busy_client_in_a_signal_handler_and_after_a_fork(self):
        client = self.connect(SERVER.url + "?retry=0&timeout=0.05")
        for call in range(64):
            client._pool._slots.acquire(call, 0)
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, lambda *_: client.enqueue(self.queue, "")))
        self.assertRaisesRegex(qserver.Unavailable, "^nothing was sent", signal.raise_signal, signal.SIGUSR1)
        client._pool.limits = self.client._pool.limits
        if not (child := os.fork()):
            try:
                client.enqueue(self.queue, "")
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        self.assertEqual(self.client.counts(self.queue).ready, 1)

    def test_lease_is_lost_if_refused_or_unconfirmed(self):
        proxy, jobs = self.proxy(), []
        self.api("settings", "PATCH", {"max_deliveries": None})
        self.client.enqueue_many([qserver.Message(self.queue, "")] * 2)
        self.enterContext(self.assertLogs("qserver"))
        with closing(Consumer(qserver.URL.parse(proxy.url), self.queue, 1, None, True, print)) as consumer:
            while len(jobs) < 2:
                jobs += consumer.reserve([(self.queue,)])
            self.client.ack(jobs[0])
            self.eventually(lambda: consumer.lease_lost(jobs[0]), True)
            time.sleep(1)
            self.eventually(lambda: consumer.lease_lost(jobs[1]) and self.client.counts(self.queue).reserved, False)
            proxy.state = "down"
            self.eventually(lambda: consumer.lease_lost(jobs[1]), True)
            proxy.state = "up"

    def test_give_back_whose_note_is_refused(self) -> None:
        def give_back() -> None:
            self.client.enqueue(self.queue, "")
            while not (jobs := consumer.reserve([(self.queue,)])):
                pass
            consumer.settle(jobs[0], _commands.reporting(_commands.give_back(jobs[0], "the note", 3600), 1, None))
            self.eventually(lambda: self.client.counts(self.queue).reserved, 0)

        proxy = self.proxy()
        proxy.rewrite = lambda data: data.replace(b",requeue=", b",unknown=")
        with self.assertLogs("qserver") as logs:
            with closing(Consumer(qserver.URL.parse(proxy.url), self.queue, 120, None, True, print)) as consumer:
                give_back()
                give_back()
                proxy.rewrite = lambda data: data
                give_back()

        self.assertEqual(["refuses to count a give-back" in line for line in logs.output], [True])
        self.assertEqual(b"".join(proxy.forwarded).count(b" Lrequeue=60000ms,position=back Prun_us=1000000\r\n"), 2)
        errors = [message.get("error", "") for message in self.api("messages?state=delayed")["messages"]]
        self.assertEqual(errors, ["", "", "the note"])


class Producer(Base):
    def app(self, broker, **settings):
        app = self.enterContext(Celery(broker=broker, set_as_current=False))
        app.conf.update(settings, task_default_queue=self.queue)
        app.conf.broker_transport_options = {"name": self.queue, **app.conf.broker_transport_options}  # kombu's pools outlive a test
        return app

    def test_new_producer_passes_the_first_url(self):
        for join in list, ";".join:
            for first in self.failing_ports():
                with self.promptly():
                    self.app(join([first.url + PATIENT, SERVER.url + PATIENT])).send_task("task", retry=False)
        self.assertEqual(self.client.counts(self.queue).ready, 6)

    def test_long_lived_producer_waits_once_for_a_frozen_server(self):
        for join in list, ";".join:
            first, second = self.proxy(), self.proxy("down")
            app = self.app(join([first.url + "?timeout=1", second.url + "?timeout=1"]))
            producers = [self.enterContext(app.producer_or_acquire()) for _ in range(3)]
            for first.state, second.state in ("up", "down"), ("frozen", "up"):
                for producer in producers:
                    app.send_task("task", producer=producer)
            self.eventually(lambda: first.ignored, 1)
        self.assertEqual(self.client.counts(self.queue).ready, 12)

    def test_restart_costs_no_try(self):
        for join in list, ";".join:
            first = self.proxy()
            app = self.app(join([first.url + "?retry=0", self.enterContext(Port()).url + "?retry=0"]))
            for _ in range(2):
                app.send_task("task", retry=False)
                first.disconnect()
        self.assertEqual(self.client.counts(self.queue).ready, 4)

    def test_number_of_tries(self):
        policy = {"max_retries": 2, "interval_start": 0, "interval_step": 0.01}
        for tries, settings, options in (
            (3, {"broker_transport_options": policy}, {}),
            (4, {"broker_transport_options": {"max_retries": 3}}, {}),
            (3, {"task_publish_retry_policy": policy}, {}),
            (3, {}, {"retry_policy": policy}),
            (1, {"task_publish_retry": False}, {}),
            (1, {}, {"retry": False}),
        ):
            with self.subTest(settings=settings, options=options):
                proxy = self.proxy()
                app = self.app(proxy.url + PATIENT, **settings)
                for send in app.send_task, app.send_task, qserver.celery.bulk()(app.send_task):
                    proxy.state, proxy.accepted = "down", 0
                    self.assertRaises((OperationalError, qserver.BulkError), send, "task", **options)
                    self.assertEqual(proxy.accepted, tries)
                    proxy.state = "up"
                    send("task", **options)

    def test_timeouts(self):
        refusing, silent, frozen = self.failing_ports()
        for port, settings in (
            (silent, {"broker_connection_timeout": 0.05}),
            (silent, {"broker_transport_options": {"socket_connect_timeout": 0.05}}),
            (frozen, {"broker_transport_options": {"socket_timeout": 0.05}}),
            (refusing, {"broker_transport_options": {"connect_retries_timeout": 0.05}}),
        ):
            with self.subTest(settings), self.promptly():
                self.assertRaises(OperationalError, self.app(port.url + PATIENT, **settings).send_task, "task")

    def test_health_check(self):
        proxy = self.proxy("down")
        with self.app(proxy.url + PATIENT).connection() as connection:
            self.assertRaises(OperationalError, connection.ensure_connection, max_retries=1, interval_start=0)
        self.assertEqual(proxy.accepted, 2)

    def test_slow_reply_is_no_failure(self):
        options = {"max_retries": 0, "socket_connect_timeout": 2}
        self.app(self.proxy(delay=1.2).url, broker_transport_options=options).send_task("task")
        self.assertEqual(self.client.counts(self.queue).ready, 1)

    def assert_outlasts_an_outage(self, proxy, app):
        proxy.state = "lossy"
        with ThreadPoolExecutor(1) as thread:
            sent = thread.submit(app.send_task, "task")
            self.eventually(lambda: sent.done() or proxy.accepted > 6, True)
            proxy.state = "up"
            sent.result()
        self.assertEqual(self.client.counts(self.queue).ready, 1)

    def test_defaults_outlast_an_outage(self):
        app = self.app((proxy := self.proxy()).url + PATIENT)
        app.send_task("task", queue=self.queue + "-other", retry_policy={"max_retries": 0})
        self.assert_outlasts_an_outage(proxy, app)

    def test_workers_do_not_fail_fast(self):
        app = self.app((proxy := self.proxy()).url + PATIENT, task_publish_retry=False, broker_transport_options={"max_retries": 0})
        app.send_task("task", queue=self.queue + "-at-import")
        with mock.patch.object(qserver.celery.Transport, "check_connection", False):
            self.assert_outlasts_an_outage(proxy, app)

    def test_retry_errors_store_a_task_once(self):
        app = self.app(self.proxy("lossy").url + "?retry=0")
        self.assertRaises(OperationalError, app.send_task, "task", retry_policy={"retry_errors": (OperationalError,)})
        self.assertEqual(self.client.counts(self.queue).ready, 1)
