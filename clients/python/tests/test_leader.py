"""Moving to the leader, and leaving a silent one. The conformance scenarios cover whole programs."""
import socket
import ssl
import subprocess
import sys
import threading
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from unittest import mock

import qserver
from qserver import _commands as commands
from qserver import _lookup
from qserver._connection import Connection, Role
from qserver._consumer import Consumer
from qserver._leader import LeaderFinder
from qserver._servers import Server, Servers
from qserver._stream import Stream

from .network import Proxy, hang_up
from .support import SERVER, Case

A = Server(0, socket.AF_INET, ("127.0.0.1", 1))


class Node(Proxy):
    """Forwards to the suite's server, but answers stats itself.

    The role None omits the cluster, "error" refuses stats, and "silent" ignores it. The state "frozen" discards the
    commands that follow the handshake, and "lossy" hangs up on them.
    """

    def __init__(self, role: str | None) -> None:
        self.role, self.leader = role, "first"
        self.probes = self.commands = self.closed = 0
        super().__init__(SERVER)

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        from_client, told_version = source in self.sockets[::2], False
        with suppress(OSError):
            while (data := source.recv(1 << 16)) and self.state != "down":
                is_command = from_client and not data.startswith(b"stats")
                if data == b"stats\r\n":
                    self.probes += 1
                    source.sendall(self._stats().encode())
                elif data == commands.PING and not told_version:
                    told_version = True
                    sink.sendall(data)
                elif self.state == "up" or not is_command:
                    self.commands += is_command
                    sink.sendall(data)
                elif self.state == "lossy":
                    break
        self.closed += from_client
        hang_up(source)
        hang_up(sink)

    def _stats(self) -> str:
        others = {None: "STAT pid 1\r\nEND\r\n", "error": "ERROR\r\n", "silent": ""}
        leader = f"STAT cluster_leader {self.leader}\r\n" if self.leader else ""
        return others.get(self.role, f"STAT cluster_role {self.role}\r\n{leader}END\r\n")


class Schedule(unittest.TestCase):
    def setUp(self) -> None:
        self.clock = self.enterContext(mock.patch("qserver._leader.time")).monotonic
        self.clock.return_value = 0
        self.finder = LeaderFinder()

    def test_pause_doubles_until_another_leader_is_named(self) -> None:
        for name in b"first", b"second":
            self.finder.connected(A, Role(False, name, 0))
            self.assertTrue(self.finder.begin_search(Role(False, name, -1)))
            for pause in 1, 2, 4, 8, 16, 32, 60, 60:
                self.clock.return_value += 0.99 * pause
                self.finder.connected(A, Role(False, name, 0))
                self.assertFalse(self.finder.begin_search(Role(False, name, -1)), pause)
                self.clock.return_value += 0.27 * pause
                self.assertTrue(self.finder.begin_search(Role(False, name, -1)), pause)

    def test_late_connections_share_one_answer_a_second(self) -> None:
        ask = mock.Mock(side_effect=[b"second", None])
        self.assertTrue(self.finder.changed_since(Role(True, b"first", -1), ask))
        self.clock.return_value = 0.9
        self.assertTrue(self.finder.changed_since(Role(False, b"first", -1), ask))
        self.assertFalse(self.finder.changed_since(Role(True, b"second", -1), ask))
        self.assertFalse(self.finder.changed_since(Role(True, b"third", 0.5), ask))
        self.assertEqual(ask.call_count, 1)

        self.clock.return_value = 1
        self.assertFalse(self.finder.changed_since(Role(True, b"first", -1), ask))

    def test_name_counts_in_one_family(self) -> None:
        def entries(name: str, *_: object) -> list[tuple]:
            return [(socket.AF_INET6 if ":" in ip else socket.AF_INET, 0, 0, "", (ip, 1)) for ip in names.get(name, [name])]

        names = {"dual": ["::1", "127.0.0.1"], "nodes": ["::1", "127.0.0.2", "127.0.0.1", "127.0.0.3"], "six": ["::2"]}
        self.enterContext(mock.patch("socket.getaddrinfo", entries))
        for hosts, others in {
            ("dual",): set(),
            ("nodes",): {"127.0.0.2", "127.0.0.3"},
            ("dual", "six"): {"::2"},
            ("nodes", "six"): {"127.0.0.2", "127.0.0.3", "::2"},
        }.items():
            with self.subTest(hosts):
                servers = Servers([(host, 1) for host in hosts])
                servers.resolve(0)
                self.assertEqual(servers.may_have_others(A), bool(others))
                self.assertEqual({each.address[0] for turn in range(4) if (each := servers.other(A, turn, 600))}, others)


class Lookup(Case):
    """Only this process knows the names. Their lookups take until the test sets answer."""

    def setUp(self) -> None:
        def resolve(name: str, port: int, *_: object) -> list[tuple]:
            self.threads.append(threading.get_ident())
            self.answer.wait(60)
            if not self.ip:
                raise socket.gaierror
            return [(socket.AF_INET, 0, 0, "", (self.ip, port))]

        self.ip, self.threads, self.answer = "127.0.0.2", [], threading.Event()
        self.answer.set()
        self.enterContext(mock.patch("socket.getaddrinfo", resolve))
        self.enterContext(mock.patch.multiple(_lookup, remembered={}, _pending={}))
        self.addCleanup(self.finish)
        self.servers = Servers([("a.test", 1), ("b.test", 1)])

    def finish(self) -> None:
        self.answer.set()
        self.eventually(lambda: len(_lookup._pending), 0)

    def test_late_lookup_is_shared_and_serves_the_next_question(self) -> None:
        self.answer.clear()
        self.assertEqual([self.servers.other(A, 0, 0.01) for _ in range(3)], [None] * 3)
        self.finish()
        self.assertEqual(len(self.threads), 1)
        self.ip = ""
        self.assertEqual(self.servers.other(A, 0, 600).address, ("127.0.0.2", 1))

    def test_new_connection_falls_back_on_remembered_addresses(self) -> None:
        first = self.servers.resolve(0)
        self.ip = ""
        self.assertEqual(self.servers.resolve(0), first)
        self.assertEqual(self.threads, [threading.get_ident()] * 2, "a first call starts no thread")

        self.servers.worked(first[0])
        self.ip = "127.0.0.3"
        self.answer.clear()
        with mock.patch("qserver._servers._LOOKUP_TIME", 0.01):
            self.assertEqual(self.servers.resolve(0), first)
        self.finish()
        self.assertEqual(self.servers.resolve(0)[0].address, ("127.0.0.3", 1))

    def test_search_and_question_ask_only_current_addresses(self) -> None:
        pool = self.enterContext(qserver.Client("a.test:1,b.test:1"))._pool
        self.enterContext(mock.patch("qserver._servers._LOOKUP_TIME", 600))
        for ask in lambda: pool._search._ask(A, 0, 600), lambda: pool._search.find_leader(mock.Mock(server=A), 600):
            self.ip = "127.0.0.2"
            [pool.finder.leader] = pool._servers.resolve(1)
            self.ip = "127.0.0.3"
            with mock.patch("qserver._search.Connection", side_effect=OSError) as connect, mock.patch("qserver._search.HURRIED", 600):
                ask()
            self.assertEqual([call.args[1].address[0] for call in connect.call_args_list], ["127.0.0.3"])

    def test_lookup_needs_neither_the_parents_thread_nor_a_new_one(self) -> None:
        with mock.patch("_thread.start_new_thread"), mock.patch("os.getpid", return_value=0):
            self.servers.refresh(1, 0)
        with mock.patch("_thread.start_new_thread", side_effect=RuntimeError):
            self.assertIsNotNone(self.servers.other(A, 0, 0))
        _lookup._pending.clear()

    def test_hanging_lookup_does_not_delay_the_exit(self) -> None:
        program = ("import socket, time, qserver._lookup as lookup; socket.getaddrinfo = lambda *_: time.sleep(600);"
                   "lookup.refresh(('a.test', 1), 0.01)")
        subprocess.run([sys.executable, "-c", program], cwd=_lookup.__file__.rsplit("/", 2)[0], check=True, timeout=60)


class Base(Case):
    """Short timeouts are long, so that a loaded machine makes no difference."""

    def setUp(self) -> None:
        super().setUp()
        self.enterContext(mock.patch.multiple("qserver._search", HURRIED=600, _QUESTION_TIME=600))
        self.enterContext(mock.patch("qserver._pool.HURRIED", 600))
        self.enterContext(mock.patch("qserver._servers._LOOKUP_TIME", 600))

    def start(self, *roles: str | None) -> list[Node]:
        self.nodes = [self.enterContext(Node(role)) for role in roles]
        self.url = ",".join(node.address for node in self.nodes) + "?timeout=600&retry=0"
        self.caller = self.enterContext(qserver.Client(self.url))
        return self.nodes

    def node_of(self, call: Callable[[], object]) -> Node:
        before = [node.commands for node in self.nodes]
        call()
        [used] = [node for node, count in zip(self.nodes, before) if node.commands > count]
        return used

    def probes(self) -> list[int]:
        return [node.probes for node in self.nodes]


class Connecting(Base):
    def setUp(self) -> None:
        super().setUp()
        self.enterContext(mock.patch("qserver._stream._LATE", 600))
        self.clock = self.enterContext(mock.patch("qserver._leader.time")).monotonic
        self.clock.return_value = 0
        self.enterContext(mock.patch.dict(_lookup.remembered, clear=True))
        for module in "_connection", "_search":
            self.enterContext(mock.patch(f"qserver.{module}.time", monotonic=self.clock))

    def reveal(self, leader: Node) -> None:
        """Lets the next call find a leader."""
        leader.role = "leader"
        self.clock.return_value += 100

    def test_call_finds_the_leader_after_a_second_for_later_connections(self) -> None:
        follower, _, leader, _ = self.start("follower", None, "leader", "follower")
        for self.clock.return_value in 0, 0.9:
            self.assertIs(self.node_of(self.caller.ping), follower)
        self.assertEqual(self.probes(), [1, 0, 0, 0])

        self.clock.return_value = 1
        with mock.patch("qserver._lookup.look_up", wraps=_lookup.look_up) as lookup:
            self.assertIs(self.node_of(self.caller.ping), leader)
        self.assertEqual([call.args[0] for call in lookup.call_args_list], list(self.caller.url.hosts[:3]))
        self.eventually(lambda: follower.closed, 2)

        self.caller.close()
        self.assertIs(self.node_of(self.caller.ping), leader)
        self.assertEqual(self.probes(), [2, 1, 2, 0])

    def test_server_without_a_cluster_is_used_at_once(self) -> None:
        for role in None, "error":
            first, _ = self.start(role, "leader")
            self.assertIs(self.node_of(self.caller.ping), first, role)

    def test_single_address_is_not_asked(self) -> None:
        self.start("follower")
        self.caller.ping()
        self.assertEqual(self.probes(), [0])

    def test_hosts_with_one_address_cost_one_probe(self) -> None:
        _, leader = self.start("follower", "leader")
        with mock.patch("qserver._lookup.socket") as resolver:
            resolver.getaddrinfo.return_value = socket.getaddrinfo(*self.caller.url.hosts[0])
            self.caller.ping()
            self.reveal(leader)
            self.caller.ping()
        self.assertEqual(self.probes(), [2, 0])

    def test_search_waits_for_one_host_and_the_next_goes_on(self) -> None:
        def time_out_if_silent(connection: Connection, timeout: float) -> None:
            silent = connection.server.host in (0, 2)
            self.clock.return_value += timeout * silent
            ask_role(connection, 0.01 if silent else timeout)

        def hang(host: tuple[str, int], timeout: float) -> None:
            if host[0] == "hangs.test":
                self.clock.return_value += timeout
            else:
                _lookup.look_up(host)

        ask_role = Connection.ask_role
        _, follower, _, leader = self.start("silent", "follower", "silent", "leader")
        self.enterContext(mock.patch.object(Connection, "ask_role", time_out_if_silent))
        self.enterContext(mock.patch("qserver._lookup.refresh", hang))
        caller = self.enterContext(qserver.Client(self.url.replace(leader.address, f"hangs.test,{leader.address}")))
        caller.ping()

        for want in follower, follower, follower, leader:
            self.reveal(leader)
            start = self.clock.return_value
            self.assertIs(self.node_of(caller.ping), want)
            self.assertLessEqual(self.clock.return_value - start, 600)

    def test_follower_that_knows_no_leader_ends_the_search(self) -> None:
        follower, leader = self.start("follower", "leader")
        follower.leader = ""
        for _ in range(2):
            self.assertIs(self.node_of(self.caller.ping), follower)
            self.reveal(leader)
        follower.leader = "first"
        self.assertIs(self.node_of(self.caller.ping), leader)

    def test_follower_serves_during_a_pause_if_the_leader_fails(self) -> None:
        for state in "down", "lossy":
            with self.subTest(state):
                follower, leader = self.start("follower", "leader")
                self.caller.ping()
                leader.state = state
                self.reveal(leader)
                for _ in range(3):
                    self.assertIs(self.node_of(self.caller.ping), follower)
                self.assertEqual([follower.accepted, leader.accepted], [2, 1])

                leader.state = "up"
                self.reveal(leader)
                self.assertIs(self.node_of(self.caller.ping), leader)

    def test_connection_with_a_job_moves_before_its_next_get(self) -> None:
        follower, leader = self.start("follower", "follower")
        self.client.enqueue(self.queue, "")
        job = self.caller.reserve(self.queue, lease=600)
        self.reveal(leader)
        self.assertIs(self.node_of(lambda: self.caller.ack(job)), follower)
        self.assertIs(self.node_of(lambda: self.caller.reserve(self.queue)), leader)

    def test_worker_moves_with_its_jobs_and_keeps_suspects_apart(self) -> None:
        _, leader = self.start("follower", "follower")
        self.client.enqueue_many([qserver.Message(self.queue, "suspect")] * 2)
        with socket.create_connection(SERVER.address.split(":")) as crashing, crashing.makefile() as replies:
            crashing.sendall(f"mg {self.queue} v\r\n".encode() * 2)
            self.assertEqual([replies.readline() for _ in range(4)][1::2], ["suspect\n"] * 2)
        self.wait_counts(ready=2)
        self.client.enqueue(self.queue, "innocent")

        with closing(Consumer(qserver.URL.parse(self.url), self.queue, 600, None, True, print)) as consumer:
            [first] = consumer.reserve([(self.queue,)], wait=0)
            self.reveal(leader)
            [second] = consumer.reserve([(self.queue,)], wait=0)
            self.assertGreater(leader.commands, 0)
            self.assertEqual([first.body, second.body], [b"suspect", b"innocent"])
            for job in first, second:
                consumer.settle(job, commands.ack(job))
        self.wait_counts(ready=1)


class Late(Base):
    def setUp(self) -> None:
        self.thread = self.enterContext(ThreadPoolExecutor(1))
        super().setUp()
        self.enterContext(mock.patch.multiple("qserver._stream", _LATE=0.01, _POLL=0.01))
        self.enterContext(mock.patch("qserver._leader._QUESTION_INTERVAL", 0))

    def test_call_waits_until_another_node_leads(self) -> None:
        old, dead, new = self.start("leader", "follower", "follower")
        old.state, dead.state = "frozen", "down"
        enqueued = self.thread.submit(self.caller.enqueue, self.queue, "")
        for new.leader in "first", "":
            new.probes = 0
            self.eventually(lambda: new.probes > 2, True)
        self.assertEqual(new.commands, 0)

        # If the new leader's reply were late too, the client would connect to the old one to ask about it.
        self.enterContext(mock.patch("qserver._stream._LATE", 600))
        new.role, new.leader = "leader", "second"
        self.assertTrue(enqueued.result(120))
        self.assertEqual(old.accepted, 1)

    def test_get_is_not_late_during_its_wait(self) -> None:
        connected = mock.Mock(socket.socket)
        stream = self.stream(connected, lambda _: True)
        stream.wait = 5
        stream.readinto(bytearray(1))
        connected.settimeout.assert_called_once_with(5.01)

    def stream(self, connected: socket.socket, leader_changed: Callable[[float], bool]) -> Stream:
        stream = Stream(connected)
        stream.timeout, stream.leader_changed = 120, leader_changed
        return stream

    def test_reply_that_arrives_during_the_question_is_used(self) -> None:
        ours, theirs = map(self.enterContext, socket.socketpair())
        self.assertEqual(self.stream(ours, lambda _: theirs.send(b"x") == 1).read(1), b"x")

    def test_reply_is_used_if_another_thread_held_the_gil_past_the_deadline(self) -> None:
        connected = mock.Mock(socket.socket, recv_into=mock.Mock(side_effect=[TimeoutError, 1]))
        with mock.patch("qserver._stream.time", monotonic=mock.Mock(side_effect=[0, 121])):
            self.assertEqual(self.stream(connected, lambda _: False).readinto(bytearray(1)), 1)

    def test_large_body_may_take_longer_than_the_timeout(self) -> None:
        def send_like_tls(data: memoryview) -> int:
            if len(data) > 1 << 18:
                raise TimeoutError
            received.extend(data)
            return len(data)

        body, received = bytes(range(251)) * 8000, bytearray()
        Stream(mock.Mock(socket.socket, send=send_like_tls)).send(body)
        self.assertEqual(received, body)

    def test_timeout_still_applies(self) -> None:
        ours, _ = map(self.enterContext, socket.socketpair())
        stream = self.stream(ours, lambda _: False)
        stream.timeout = 0.05
        self.assertRaisesRegex(TimeoutError, "timed out", stream.read, 1)

    def test_tls_continues_after_questions_until_the_leader_changes(self) -> None:
        pem, body, changed = self.dir / "pem", bytes(range(251)) * 8000, mock.Mock(return_value=False)
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test".split()
        subprocess.run([*request, "-out", pem, "-keyout", self.dir / "key"], check=True, capture_output=True)
        server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        server.load_cert_chain(pem, self.dir / "key")
        client.load_verify_locations(pem)

        ours, theirs = socket.socketpair()
        accepted = self.thread.submit(server.wrap_socket, theirs, server_side=True)
        stream = self.stream(self.enterContext(client.wrap_socket(ours, server_hostname="test")), changed)
        peer = self.enterContext(accepted.result())
        peer.settimeout(120)

        sent = self.thread.submit(stream.send, body)
        self.eventually(lambda: changed.call_count > 1, True)
        with peer.makefile("rb") as received:
            self.assertEqual(received.read(len(body)), body)
        sent.result()

        changed.reset_mock()
        reply = self.thread.submit(stream.read, 1)
        self.eventually(lambda: changed.call_count > 1, True)
        peer.sendall(b"x")
        self.assertEqual(reply.result(), b"x")

        changed.return_value = True
        self.assertRaisesRegex(TimeoutError, "another leader", stream.send, body)
