"""The relay on SQLite. e2e/workers/outbox_test.go covers the other databases and the manual's examples."""
import json
import os
import sqlite3
import subprocess
import sys
import time
import unittest
import uuid
from contextlib import closing
from datetime import datetime
from types import SimpleNamespace
from unittest import mock
from urllib.parse import urlencode

from qserver.outbox._database_url import DatabaseURL
from qserver.outbox._drivers import find_driver, mysql_tls
from qserver.outbox._message import encode
from qserver.outbox._relay import _ROWS
from qserver.outbox._server import addresses
from qserver.outbox._table import Entry, Table
from qserver.url import URL

from .network import Proxy
from .server import Server
from .support import SERVER, Case

TABLE = """
    PRAGMA journal_mode = wal;
    CREATE TABLE qserver_outbox (id integer PRIMARY KEY, dedup DEFAULT (hex(randomblob(16))), queue, body, options,
        error DEFAULT '', created_at DEFAULT CURRENT_TIMESTAMP);
    CREATE INDEX next ON qserver_outbox (error, queue, id)"""


class Relay(Case):
    def setUp(self):
        super().setUp()
        self.database = f"sqlite:///{self.dir}/db"
        self.db = self.enterContext(closing(sqlite3.connect(self.dir / "db", timeout=120, isolation_level=None)))
        self.db.executescript("PRAGMA synchronous = off;" + TABLE)

    def start(self, *flags, admin=SERVER.admin, **variables):
        variables = {**os.environ, "DATABASE_URL": self.database, "QSERVER_ADMIN": admin, **variables}
        with open(self.log, "ab") as log:
            process = subprocess.Popen([sys.executable, "-m", "qserver.outbox", *flags], stderr=log, env=variables)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def insert(self, body, queue=None, **options):
        row = queue or self.queue, body, json.dumps(options)
        self.db.execute("INSERT INTO qserver_outbox (queue, body, options) VALUES (?, ?, ?)", row)

    def fill(self, count, queue, options=None):
        self.db.execute(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) "
            "INSERT INTO qserver_outbox (queue, body, options) SELECT ?, i || '', ? FROM n", (count, queue, options))

    def wait_rows(self, count=0):
        self.eventually(lambda: self.db.execute("SELECT count(*) FROM qserver_outbox WHERE error = ''").fetchone()[0], count)

    def wait_logged(self, text):
        self.eventually(lambda: text in self.log.read_text(), True)

    def take_all(self):
        jobs = []
        while job := self.client.reserve(self.queue):
            jobs.append(job)
            self.client.ack(job)
        return jobs

    def bodies(self):
        return [job.body for job in self.take_all()]

    def test_bodies_arrive_unchanged_and_sigterm_stops(self):
        bodies = ["zoë 🎉 %s ?\r\n\\", bytes(range(256)), "", b"x" * (2 << 20), "last"]
        for body in bodies:
            self.insert(body)
        self.db.execute("INSERT INTO qserver_outbox (queue, body) VALUES (?, CAST(x'ff41' AS text))", [self.queue])
        relay = self.start()
        self.wait_rows()
        self.assertEqual(self.bodies(), [b.encode() if isinstance(b, str) else b for b in bodies] + [b"\xffA"])
        relay.terminate()
        self.assertEqual(relay.wait(), 0)

    def test_options_and_the_queues_defaults(self):
        self.api("settings", "PATCH", {"priority": 7, "ttl": "1h30m"})
        batch = self.client.open_batch(self.queue + "-done", "")
        self.insert("default")
        self.insert("urgent", priority=1, trace="t1", batch=batch, at=1)
        self.insert("first", key="k" * 200, unique=True)
        self.insert("second", key="k" * 200, unique=True)
        self.insert("later", at=time.time() + 3000)
        self.insert("low", priority=8)
        self.start()
        self.wait_rows()

        self.assertFalse(self.client.add(self.queue, "", key="k" * 200))
        [later] = self.api("messages?state=delayed")["messages"]
        self.assertAlmostEqual(datetime.fromisoformat(later["expires"]).timestamp(), time.time() + 5400, delta=300)
        jobs = self.take_all()
        self.assertEqual([job.body for job in jobs], [b"urgent", b"default", b"first", b"low"])
        self.assertEqual((jobs[0].trace, jobs[0].batch), ("t1", batch))

    def test_deletion_after_the_dedup_window_doubles_nothing(self):
        self.api("settings", "PATCH", {"dedup_window": "1ms"})
        self.db.execute("CREATE TRIGGER keep BEFORE DELETE ON qserver_outbox BEGIN SELECT raise(IGNORE); END")
        self.insert("once")
        relay = self.start()
        self.wait_logged("keeps the relay from changing row 1")
        relay.kill()
        relay.wait()
        self.assertEqual(self.bodies(), [b"once"])

        self.db.execute("DROP TRIGGER keep")
        self.start()
        self.wait_rows()
        self.assertEqual(self.bodies(), [])

    def test_repeated_dedup_values_and_ids_and_old_rows(self):
        insert = "INSERT INTO qserver_outbox (dedup, queue, body, created_at) VALUES ('x', ?, ?, datetime('now', ?))"
        self.db.executemany(insert, [(self.queue, "a", "-6 days"), (self.queue, "a", "-8 days")])
        self.start()
        self.wait_rows()
        self.db.execute(insert, (self.queue, "b", "-0 days"))  # gets the ID 1 again
        self.wait_rows()
        self.assertEqual(self.bodies(), [b"a", b"a", b"b"])
        self.assertIn("perhaps for the second time: [2]", self.log.read_text())

    def test_rows_without_dedup_are_set_aside(self):
        """An ORM may write either value. With a reused ID, two such rows would count as one."""
        self.db.executemany("INSERT INTO qserver_outbox (dedup, queue, body) VALUES (?, ?, '')", [(None, self.queue), ("", self.queue)])
        self.insert("good")
        self.start()
        self.eventually(lambda: self.client.counts(self.queue).ready > 0, True)
        self.assertEqual(self.db.execute("SELECT id FROM qserver_outbox WHERE error LIKE '%dedup%'").fetchall(), [(1,), (2,)])
        self.assertEqual(self.bodies(), [b"good"])

    def test_statements_fit_sqlite_before_3_32(self):
        self.fill(_ROWS, self.queue)
        with closing(Table(find_driver(DatabaseURL.parse(self.database)), 120)) as table:
            table._connection.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 999)
            table.set_aside(table.first(self.queue, _ROWS), "bad")
            self.assertEqual(list(table.queues()), [])

    def test_bad_rows_are_set_aside(self):
        self.fill(1200, self.queue, "{")
        self.insert("", queue="two words")
        self.db.execute("INSERT INTO qserver_outbox (queue, body) VALUES (CAST(x'01ff' AS text), '')")
        self.insert(None)
        for options in {"priorty": 1}, {"delay": "1"}, {"at": 1e15}, {"batch": "no:such"}, {"group_limit": 2}:
            self.insert("", **options)
        self.insert("good")
        self.start()
        self.wait_rows()

        self.assertEqual(self.bodies(), [b"good"])
        errors = [error for error, in self.db.execute("SELECT error FROM qserver_outbox WHERE id >= 1200 ORDER BY id")]
        wanted = "JSON", "queue name", "UTF-8", "body", "priorty", "delay", "Unix time", "no such batch", "group"
        for error, text in zip(errors, wanted, strict=True):
            self.assertIn(text, error)
        self.assertEqual(self.log.read_text().count("JSON"), 1)

    def test_rows_that_the_server_refuses_are_not_sent_one_by_one(self):
        proxy = self.enterContext(Proxy(SimpleNamespace(address=SERVER.admin)))
        self.fill(300, self.queue, '{"batch": "no:such"}')
        self.fill(300, self.queue, '{"group": "g", "priority": 70000}')
        self.insert("good")
        self.start(admin=proxy.address)
        self.wait_rows()
        self.assertEqual(self.bodies(), [b"good"])
        self.assertLess(b"".join(proxy.forwarded).count(b"POST "), 10)

    def test_large_body_is_set_aside(self):
        server = self.enterContext(closing(Server("-max-item-size", "1KiB")))
        self.insert("x" * 2000)
        self.insert("x" * (2 << 20))
        self.insert("small")
        self.start(admin=server.admin, QSERVER_URL=server.url)
        self.wait_rows()
        self.assertEqual(self.db.execute("SELECT id FROM qserver_outbox WHERE error LIKE '%too large%'").fetchall(), [(1,), (2,)])

    def test_full_queue_waits_in_order_beside_another(self):
        full = f"0{self.queue}"
        SERVER.api(f"queues/{full}/settings", "PATCH", {"max_bytes": 3})
        self.insert("long", queue=full)
        self.fill(5000, full)
        self.insert("good")
        self.start()
        self.wait_rows(5001)
        self.assertEqual((self.bodies(), self.client.counts(full).ready), ([b"good"], 0))

        # A poll does not visit the waiting rows.
        with closing(Table(find_driver(DatabaseURL.parse(self.database)), 120)) as table:
            steps = []
            table._connection.set_progress_handler(lambda: steps.append(1), 1)
            self.assertEqual([len(table.first(queue, 1)) for queue in table.queues()], [1])
            self.assertLess(len(steps), 1000)

        SERVER.api(f"queues/{full}/settings", "PATCH", {"max_bytes": 6})
        self.wait_rows(4998)
        self.assertEqual([self.client.reserve(full).body for _ in range(3)], [b"long", b"1", b"2"])
        self.assertEqual(self.log.read_text().count("waits for the queue"), 1)

    def test_two_relays_keep_a_groups_order(self):
        self.start(), self.start()
        self.eventually(lambda: self.log.read_text().count("relaying from"), 2)
        self.fill(1100, self.queue, '{"group": "ann", "group_limit": "ordered"}')
        self.wait_rows()
        self.assertEqual(self.bodies(), [b"%d" % n for n in range(1, 1101)])

    def test_silent_server(self):
        proxy = self.enterContext(Proxy(SimpleNamespace(address=SERVER.admin), "frozen"))
        self.insert("a")
        self.start(admin=proxy.address, QSERVER_URL=SERVER.url + "?timeout=0.3")
        self.wait_logged("waits for the server")
        proxy.state = "up"
        self.wait_rows()
        self.assertEqual(self.bodies(), [b"a"])

    def test_wrong_set_up(self):
        def fails(text, *flags, **variables):
            self.log.write_text("")
            self.assertNotEqual(self.start(*flags, **variables).wait(120), 0)
            self.assertIn(text, self.log.read_text())
            self.assertNotRegex(self.log.read_text(), "Traceback|secret")

        for module in "psycopg", "psycopg2":
            (self.dir / f"{module}.py").write_text("raise ImportError")
        without_drivers = f"{self.dir}{os.pathsep}{os.environ['PYTHONPATH']}"
        fails("install psycopg", "--database", f"postgres://u:secret@/db?host={self.dir}", PYTHONPATH=without_drivers)
        fails("--database", "postgres://u:secret@/db")
        fails("unable to open", DATABASE_URL=self.database + "-typo")
        self.db.execute("ALTER TABLE qserver_outbox DROP COLUMN options")
        fails("no such column: options")
        self.db.execute("DROP TABLE qserver_outbox")
        fails("no such table: qserver_outbox")


class Values(unittest.TestCase):
    def test_database_urls(self):
        for text, want in {
            "postgres://u:p%40%2F+@h:5/db?pool=5\n": ("postgresql", "db", (("h", "5"),), "u", "p@/+"),
            "postgresql+psycopg2://u:p@#x@[::1],b:6/db": ("postgresql", "db", (("::1", ""), ("b", "6")), "u", "p@#x"),
            "postgis://%2Frun%2Fpg/db?user=a@b&password=p": ("postgresql", "db", (("/run/pg", ""),), "a@b", "p"),
            "mysql2://u@h/db": ("mysql", "db", (("h", ""),), "u", ""),
            "sqlite:///a.db": ("sqlite", "a.db", (), "", ""),
            "sqlite:////a.db": ("sqlite", "/a.db", (), "", ""),
            "sqlite3:///a.db?timeout=5000": ("sqlite", "/a.db", (), "", ""),
            "sqlite3:storage/a.db": ("sqlite", "storage/a.db", (), "", ""),
        }.items():
            url = DatabaseURL.parse(text)
            self.assertEqual((url.kind, url.name, url.hosts, url.user, url.password), want, text)

        for text in (
            "mysql://u:12/secret@h/db", "mysql://u:1?secret@h/db", "mysql://u:a@b/secret@h/db", "mysql://u:a@secret?b@h/db",
            "mysql://u:secret/db", "u:secret@h", "sqlite://", "",
        ):
            with self.assertRaises(ValueError, msg=text) as caught:
                DatabaseURL.parse(text)
            self.assertNotIn("secret", str(caught.exception))

    def test_drivers_agree_on_a_rows_identity(self):
        value, settings = uuid.uuid4(), dict.fromkeys(("delay", "ttl", "priority"), {"value": "none"})
        forms = value, str(value), str(value).encode(), memoryview(str(value).encode())
        self.assertEqual(len({encode(URL.parse(), settings, Entry(1, form, 0, 0, 0), "", None)["dedup"] for form in forms}), 1)

    def test_delay_beyond_the_queues_ttl(self):
        settings = {"delay": {"value": "none"}, "ttl": {"value": "1m"}, "priority": {"value": 1024}}
        with self.assertRaisesRegex(ValueError, "its delay is 90s, and its ttl is 60s"):
            encode(URL.parse(), settings, Entry(1, "dedup", 0, 0, 0), "", '{"delay": 90}')

    def test_mysql_tls(self):
        for options, want in (
            ({"charset": "utf8"}, "PREFERRED"), ({"ssl": "true"}, "REQUIRED"), ({"sslca": "f"}, "VERIFY_CA"),
            ({"ssl_ca": "f", "ssl_verify_identity": "true"}, "VERIFY_IDENTITY"), ({"ssl-mode": "required"}, "REQUIRED"),
        ):
            self.assertEqual(mysql_tls(options)[0], want, options)
        for options in (
            {"ssl_mod": "required"}, {"ssl_mode": "yes"}, {"useSSL": "true"}, {"tls": "true"}, {"ssl": "verify-full"},
            {"ssl": '{"rejectUnauthorized":true}'},
        ):
            with self.subTest(options):
                self.assertRaises(ValueError, mysql_tls, options)

    def test_libpq_judges_every_tls_option(self):
        given = {"ssl-mode": "verify-full", "SSLMode": "require", "requiressl": "1", "tls": "true"}
        with mock.patch.dict(sys.modules, psycopg=(psycopg := mock.Mock())):
            find_driver(DatabaseURL.parse("postgres://h/db?pool=5&" + urlencode(given))).connect(1)
        self.assertLessEqual(given.items(), psycopg.connect.call_args.kwargs.items())
        self.assertNotIn("pool", psycopg.connect.call_args.kwargs)

    def test_http_port(self):
        url = URL.parse("qserver://a,b")
        self.assertEqual(addresses(url, None, True), [("a", 1978, True, ""), ("b", 1978, True, "")])
        self.assertEqual(addresses(url, "https://c/q/,d,e:2", False), [("c", 443, True, "/q"), ("d", 1978, True, ""), ("e", 2, False, "")])
        self.assertRaisesRegex(ValueError, "QSERVER_ADMIN", addresses, URL.parse("a:5"), None, False)
