"""The search for the leader, and moving to it. The conformance scenarios cover whole programs."""
import _thread
import os
import select
import socket
import subprocess
import sys
import threading
import time
import unittest
from contextlib import closing, suppress
from unittest import mock

import qserver
from qserver import _commands as commands
from qserver import _search
from qserver._consumer import Consumer
from qserver._leader import LeaderFinder
from qserver._search import Miss
from qserver._servers import Server, Servers, _resolve, candidates

from .network import Proxy, hang_up
from .support import SERVER, Case

A, B = (Server(host, socket.AF_INET, ("127.0.0.1", host + 1)) for host in range(2))


class Node(Proxy):
    """Forwards to the suite's server, but answers stats itself. The role None omits it, and "silent" never answers."""

    def __init__(self, role):
        self.role, self.probes, self.commands, self.closed = role, 0, 0, 0
        super().__init__(SERVER)

    def _copy(self, source, sink):
        from_client = source in self.sockets[::2]
        with suppress(OSError):
            while (data := source.recv(1 << 16)) and self.state == "up":
                if data != b"stats\r\n":
                    self.commands += from_client and not data.startswith(b"stats")
                    sink.sendall(data)
                    continue

                self.probes += 1
                if self.role != "silent":
                    role = f"STAT cluster_role {self.role}\r\n" if self.role else ""
                    source.sendall(f"STAT pid 1\r\n{role}END\r\n".encode())
        self.closed += from_client
        hang_up(source)
        hang_up(sink)


class Schedule(unittest.TestCase):
    """The test takes the place of the searches and of the clock."""

    def setUp(self):
        self.search = self.enterContext(mock.patch("qserver._leader.Search"))
        self.enterContext(mock.patch("qserver._leader.time")).monotonic.return_value = 0
        url = qserver.URL((A.address, B.address))
        self.finder, self.servers = LeaderFinder(url), Servers(url.hosts)

    def searches_during(self, trips):
        before = self.search.call_count
        for _ in range(trips):
            self.finder.worked(A, self.servers)
        return self.search.call_count - before

    def report(self, result):
        self.search.call_args.args[2](result)

    def due(self):
        return self.search.return_value.start.call_args.args[0]

    def test_each_search_needs_100_trips_and_a_longer_pause(self):
        times = []
        for _ in range(9):
            self.assertEqual(self.searches_during(99), 0)
            self.assertEqual(self.searches_during(1), 1)
            self.assertEqual(self.searches_during(200), 0)
            times.append(self.due())
            self.report(Miss.NO_LEADER)
        self.assertTrue(0 <= times[0] <= 2, times)
        self.assertEqual(times[1:], [1, 2, 4, 8, 16, 32, 60, 60])

    def test_no_cluster_means_no_search_until_a_failure(self):
        self.searches_during(100)
        self.report(Miss.NO_CLUSTER)
        self.assertEqual(self.searches_during(300), 0)
        self.finder.reset()
        self.assertEqual(self.searches_during(100), 1)

    def test_failure_discards_the_result_of_a_running_search(self):
        self.searches_during(100)
        self.finder.reset()
        self.report(B)
        self.assertIsNone(self.finder.leader)

    def test_name_counts_in_one_family(self):
        def entries(*hosts):
            return [(socket.AF_INET6 if ":" in host else socket.AF_INET, 0, 0, "", (host, 1)) for host in hosts]

        names = {"dual": entries("::1", "127.0.0.1"), "nodes": entries("::1", "127.0.0.2", "127.0.0.1"), "six": entries("::2")}
        self.enterContext(mock.patch("socket.getaddrinfo", lambda host, *_: names[host]))
        for hosts, others in {("dual",): [], ("nodes",): ["127.0.0.2"], ("dual", "six"): ["::2"]}.items():
            with self.subTest(hosts):
                url = qserver.URL(tuple((host, 1) for host in hosts))
                found = {server.address[0] for host in enumerate(url.hosts) for server in candidates(*host, A)}
                self.assertEqual(found, {"127.0.0.1", *others})

                self.finder, self.servers = LeaderFinder(url), Servers(url.hosts)
                self.servers.resolve(0)
                self.assertEqual(self.searches_during(100), len(others))


class Cluster(Case):
    """Random delays are zero, and short timeouts are long, so that a loaded machine makes no difference."""

    def setUp(self):
        super().setUp()
        self.enterContext(mock.patch.multiple("qserver._leader", _MAX_DELAY=0, _MAX_MOVE_DELAY=0))
        self.enterContext(mock.patch.multiple("qserver._search", HURRIED=600, _REPLY_TIMEOUT=600, _FORK_WAIT=120))
        self.enterContext(mock.patch("qserver._pool.HURRIED", 600))
        self.eventually(lambda: _search._running, set())  # close does not wait for the previous test's search

    def start(self, *roles):
        self.nodes = [self.enterContext(Node(role)) for role in roles]
        self.url = ",".join(node.address for node in self.nodes) + "?timeout=600&retry=0"
        self.caller = self.enterContext(qserver.Client(self.url))
        return self.nodes

    def begin_search(self, pool=None):
        for _ in range(100):
            (pool or self.caller._pool).call(commands.PING)

    def search(self, pool=None):
        self.begin_search(pool)
        self.eventually(lambda: _search._running, set())

    def node_of(self, call):
        before = [node.commands for node in self.nodes]
        call()
        [used] = [node for node, count in zip(self.nodes, before) if node.commands > count]
        return used

    def test_connection_moves_to_the_leader(self):
        follower, standalone, leader, unasked = self.start("follower", None, "leader", "follower")
        self.search()
        self.assertEqual([node.probes for node in self.nodes], [1, 1, 1, 0])
        self.assertIs(self.node_of(self.caller.ping), leader)
        self.eventually(lambda: follower.closed, 2)

    def test_host_is_resolved_only_when_the_search_reaches_it(self):
        _, leader, _ = self.start("follower", "leader", "follower")
        with mock.patch("qserver._servers._resolve", wraps=_resolve) as lookup:
            self.search()
        self.assertEqual(leader.probes, 1)
        self.assertEqual({call.args[0] for call in lookup.call_args_list}, {0, 1})

    def test_hosts_with_one_address_cost_one_probe(self):
        follower, _ = self.start("follower", "leader")
        with mock.patch("qserver._servers._resolve", return_value=_resolve(0, qserver.URL.parse(self.url).hosts[0])):
            self.search()
            self.search()
        self.assertEqual(follower.probes, 1)

    def test_stop_raises_no_sigpipe(self):
        program = """
import signal, socket, time, qserver
from qserver import _search, _servers
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
_search.HURRIED = 600
silent = socket.create_server(("127.0.0.1", 0))
address = silent.getsockname()
url = qserver.URL.parse("qservers://%s:%d,%s:%d?timeout=600" % (address * 2))
search = _search.Search(url, _servers.Server(0, socket.AF_INET, address), lambda result: None)
search.start(0)
peer, _ = silent.accept()
assert peer.recv(1)  # the TLS handshake has begun
search.stop()
search.join(time.monotonic() + 120)
"""
        result = subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=300)
        self.assertEqual((result.returncode, result.stderr), (0, b""))

    def test_new_connection_tries_the_leader_first(self):
        _, leader = self.start("follower", "leader")
        self.search()
        self.caller._pool._close_idle()
        self.assertIs(self.node_of(self.caller.ping), leader)

    def test_connection_stays_open_if_the_leader_accepts_none(self):
        follower, leader = self.start("follower", "leader")
        self.search()
        leader.state = "down"
        self.assertIs(self.node_of(self.caller.ping), follower)
        self.assertEqual(follower.accepted, 2)  # the first call's, and the search's
        self.assertIsNone(self.caller._pool.finder.leader)

    def test_connection_that_broke_before_its_move_forgets_the_leader(self):
        follower, _ = self.start("follower", "leader")
        self.search()
        hang_up(follower.sockets[0])
        select.select([self.caller._pool._idle[0]._socket], [], [], 120)

        self.caller.ping()
        self.assertIsNone(self.caller._pool.finder.leader)

    def test_connection_with_a_job_moves_before_its_next_get(self):
        follower, leader = self.start("follower", "leader")
        self.client.enqueue(self.queue, "")
        job = self.caller.reserve(self.queue, lease=600)
        self.search()
        self.assertIs(self.node_of(lambda: self.caller.ack(job)), follower)
        self.assertIs(self.node_of(lambda: self.caller.reserve(self.queue)), leader)

    def test_worker_moves_with_its_jobs_and_keeps_suspects_apart(self):
        _, leader = self.start("follower", "leader")
        self.client.enqueue_many([qserver.Message(self.queue, "suspect")] * 2)
        with socket.create_connection(SERVER.address.split(":")) as crashing, crashing.makefile() as replies:
            crashing.sendall(f"mg {self.queue} v\r\n".encode() * 2)
            self.assertEqual([replies.readline() for _ in range(4)][1::2], ["suspect\n"] * 2)
        self.wait_counts(ready=2)
        self.client.enqueue(self.queue, "innocent")

        with closing(Consumer(qserver.URL.parse(self.url), self.queue, 600, None, True, print)) as consumer:
            [first] = consumer.reserve([(self.queue,)], wait=0)
            self.search(consumer.pool)
            [second] = consumer.reserve([(self.queue,)], wait=0)
            self.assertGreater(leader.commands, 0)
            self.assertEqual([first.body, second.body], [b"suspect", b"innocent"])
            for job in first, second:
                consumer.settle(job, commands.ack(job))
        self.wait_counts(ready=1)

    def test_close_ends_the_search(self):
        silent, unasked = self.start("silent", "leader")
        self.begin_search()
        self.eventually(lambda: silent.probes, 1)
        lookup = self.enterContext(mock.patch("qserver._servers._resolve", wraps=_resolve))
        self.caller.close()
        self.eventually(lambda: _search._running, set())
        self.assertEqual(unasked.accepted, 0)
        lookup.assert_not_called()

    def test_fork_ends_the_thread_and_the_child_starts_afresh(self):
        self.start("follower", "leader")
        with mock.patch("qserver._leader.time") as clock:
            clock.monotonic.return_value = time.monotonic() + 600
            self.begin_search()
        [waiting] = _search._running

        if not (child := os.fork()):
            try:
                self.search()
                os._exit(0 if self.caller._pool.finder.leader else 1)
            finally:
                os._exit(2)
        self.assertEqual(_search._running, set())
        self.assertEqual(os.waitpid(child, 0)[1], 0)

        self.caller.ping()
        self.assertEqual(len(_search._running - {waiting}), 1)

    def test_call_succeeds_if_no_thread_can_start(self):
        self.start("follower", "leader")
        with mock.patch.object(_thread, "start_new_thread", side_effect=RuntimeError) as start:
            self.begin_search()
        self.assertEqual(start.call_count, 1)
        self.assertEqual(_search._running, set())

    def test_program_forks_and_exits_quietly_during_a_search(self):
        program = """
import os, sys, qserver
from qserver import _leader, _pool, _search
_leader._MAX_DELAY, _pool.HURRIED, _search.HURRIED, _search._REPLY_TIMEOUT = 0, 600, 600, 600
_search._FORK_WAIT = 120
for after_probe in (lambda: os.wait() if os.fork() else sys.exit()), sys.exit:
    client = qserver.Client(sys.argv[1])
    for _ in range(100):
        client.ping()
    assert client.reserve(sys.argv[2], wait=120)
    after_probe()
"""

        def signal_probes():
            for count in 1, 2:
                self.eventually(lambda: silent.probes, count)
                self.client.enqueue(self.queue, "")

        for prelude in "", "from gevent import monkey; monkey.patch_all()":
            with self.subTest(prelude):
                silent, unasked = self.start("silent", "leader")
                threading.Thread(target=signal_probes, daemon=True).start()
                result = subprocess.run([sys.executable, "-c", prelude + program, self.url, self.queue], capture_output=True, timeout=300)
                self.assertEqual((result.returncode, result.stderr), (0, b""))
                self.assertEqual(unasked.accepted, 0)
