"""The worker's side of remote control.

Its thread has connections of its own, so that no backlog or prefetch limit delays a command.
"""

import math
import threading
import time
from collections import ChainMap
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any

from celery import bootsteps
from celery.exceptions import WorkerShutdown
from celery.worker import state
from celery.worker.control import Panel
from celery.worker.pidbox import Pidbox
from kombu import Queue
from kombu.utils.compat import detect_environment

from .. import _commands as commands
from .._keeper import log
from .._pool import Pool, pauses
from ..errors import AuthenticationFailed, Error, PermissionDenied, Refused
from ..records import Job
from ._channel import Channel
from ._control import explain, pack, unpack
from ._directory import Directory, Entry
from ._heartbeats import HANDLERS
from ._revocations import RETRY_REFUSED, Revocations

_LIFETIME = 60  # seconds after its last renewal until a worker counts as dead
_RENEWAL = 20
_WAIT = 5  # seconds of each get. A silent server is noticed only after this time and the URL's timeout


class Control(bootsteps.StartStopStep):
    """Takes the place of Celery's step, which is left out for a broker without broadcast."""

    name = "qserver.celery.Control"
    requires = ("celery.worker.consumer.tasks:Tasks",)
    _listener: "_Listener | None" = None

    def include_if(self, consumer: Any) -> bool:
        return bool(consumer.app.conf.worker_enable_remote_control)

    def start(self, consumer: Any) -> None:
        channel = consumer.connection.default_channel
        url = channel.connection.qserver.url
        try:
            name = channel.directory(consumer.app.control.mailbox.namespace).name
            greeting = commands.set_name(url.stored_name(name), f"{consumer.hostname:.160} (remote control)")
        except ValueError as error:
            log.warning(
                "remote control is unavailable; change control_exchange, the prefix or the node name: %s", error,
            )
            return

        # The event loop sends replies and stops the listener, so it must not wait out an outage.
        finder = channel.connection.qserver._pool.finder
        directory = Directory(Pool(url._replace(retry=min(url.retry, 1)), greeting, finder=finder), name)
        channel.revocations = Revocations(directory, state.REVOKE_EXPIRES)
        self._listener = _Listener(consumer, directory, channel.revocations, channel)

    def stop(self, consumer: Any) -> None:
        if listener := self._listener:
            self._listener = None
            listener.close()

    shutdown = stop

    def info(self, consumer: Any) -> dict[str, Any]:
        """Replaces the broker's details in `inspect stats`.

        Celery removes the password field, but our host name is the whole URL.
        """
        if not (connection := consumer.connection):
            return {}

        details, mask = connection.info(), connection.transport.as_uri
        del details["password"]
        return {
            "broker": {**details, "hostname": mask(connection.hostname), "alternates": list(map(mask, connection.alt))}
        }


def _add_consumer(
    state: Any, queue: str, exchange: str | None = None, exchange_type: str | None = None,
    routing_key: str | None = None, **options: Any,
) -> Any:
    """Replies with an error for an unusable queue.

    Celery adds the queue after its reply, where an exception stops the worker.
    """
    channel, known = state.consumer.task_consumer.channel, state.app.amqp.queues
    route = {"exchange": queue if exchange is None else exchange, "exchange_type": exchange_type or "direct"}
    if queue in known:
        wanted = known[queue]
    else:
        wanted = Queue.from_dict(queue, routing_key=routing_key or queue, **route, **options)

    wanted(channel).declare()
    channel.check_permission(queue)  # one get lists all queues, so a forbidden one would block the others
    return Panel.data["add_consumer"](state, queue, exchange, exchange_type, routing_key, **options)


class _Listener:
    def __init__(self, consumer: Any, directory: Directory, revocations: Revocations, channel: Channel) -> None:
        self._directory, self._revocations, self._held = directory, revocations, channel.held
        self._call_soon: Callable[[Callable[[], None]], None] = channel.connection.call_soon
        self._fail = channel.connection.fail
        # The thread's connection is usually in a get.
        self._outbox = Directory(Pool(directory.pool.url, finder=directory.pool.finder), directory.name)

        self._node = Pidbox(consumer).node
        self._node.handlers = ChainMap({"add_consumer": _add_consumer}, HANDLERS, Panel.data)
        self._solo = type(consumer.pool).__module__ == "celery.concurrency.solo"

        self._lock = threading.Lock()  # guards _entry against close
        self._entry: Entry | None = None
        self._first_id = 0  # of the entry. A command for a lower one was meant for the slot's previous owner
        self._latest_id = 0  # of the stored revocations, when the mailbox was last silent
        self._caught_up = 0, 0  # the _first_id and _latest_id for which _catch_up has run
        self._renew_at = -math.inf
        self._last_ticket = ""
        self._closed = self._warned = False

        # Register before the first task is reserved, so that no revocation is missed. The thread reports an error.
        with suppress(Error):
            if entry := self._register():
                self._outbox.holds(entry)  # logs in at the master now, because the password may change
        threading.Thread(target=self._run, name="qserver-control", daemon=True).start()

    def close(self) -> None:
        """Does not wait for the thread, which may be in a get."""
        with self._lock, suppress(Error):  # then another worker cleans up
            self._closed = True
            if self._entry and self._outbox.holds(self._entry):
                self._outbox.empty(self._entry.slot)
                self._outbox.release(self._entry, self._node.hostname)
        self._outbox.pool.close()

    def _run(self) -> None:
        try:
            self._listen()
        except Exception as error:  # the worker would miss revocations
            self._fail(error)
        self._directory.pool.close()

    def _listen(self) -> None:
        directory, delays = self._directory, pauses()
        while not self._closed:
            try:
                if entry := self._register():
                    self._catch_up()
                    queues = directory.mailbox(entry.slot), directory.name, directory.revoked
                    if jobs := directory.take(queues, _WAIT):
                        self._receive(jobs[0])
                    else:
                        self._latest_id = self._revocations.latest_id()
                delays = pauses()
            except Error as error:
                if directory.pool.locked_out:
                    raise

                self._renew_at = -math.inf
                # The next host may accept the login.
                lasting = isinstance(error, Refused) and not isinstance(error, AuthenticationFailed)
                time.sleep(self._refused(error) if lasting else next(delays))

    def _refused(self, error: Error) -> float:
        """Warns once, and returns when to try again."""
        if not self._warned:
            self._warned = True
            reason = explain(self._directory, error)
            log.warning(
                "%s. Tasks still run, even revoked ones; worker_enable_remote_control=False silences this", reason,
            )

        if not isinstance(error, PermissionDenied):
            return _RENEWAL

        with self._lock, suppress(Error):
            if self._entry:  # the user may put, but not take
                self._directory.release(self._entry, self._node.hostname)
        return RETRY_REFUSED

    def _register(self) -> Entry | None:
        """Claims or renews the entry when that is due. Returns None after close."""
        with self._lock:
            if self._closed:
                return None

            if time.monotonic() >= self._renew_at:
                self._entry = self._entry and self._directory.renew(self._entry, _LIFETIME)
                if not self._entry:
                    self._entry = self._directory.claim("worker", _LIFETIME)
                    self._first_id = self._entry.id
                self._directory.announce(self._entry, self._node.hostname, _LIFETIME)
                self._renew_at = time.monotonic() + _RENEWAL
            return self._entry

    def _catch_up(self) -> None:
        """Applies the revocations that the worker missed because its mailbox is paused, or because it was frozen and
        lost its entry.
        """
        if self._caught_up != (now := (self._first_id, self._latest_id)):
            if tasks := self._revocations.catch_up(self._held()):
                self._in_event_loop(partial(state.revoked.update, tasks))
            self._caught_up = now

    def _in_event_loop(self, function: Callable[[], None]) -> None:
        if detect_environment() == "default":
            self._call_soon(function)
        else:  # a full pool of greenlets blocks the event loop, and among greenlets no command needs it
            function()

    def _receive(self, job: Job) -> None:
        directory = self._directory
        if self._closed:  # the slot may have a new owner
            directory.run([directory.settle(job, commands.requeue(job))])
        elif job.queue in (directory.name, directory.revoked):  # an entry or a revocation has come due
            if job.queue == directory.name and job.key and job.body == job.key.encode():
                directory.empty(job.key)
                self._renew_at = -math.inf  # after an outage, the entry may have been this worker's
            directory.ack([job])
        else:
            directory.ack([job])
            if job.key != self._last_ticket:  # a restart of the server can repeat a delivery
                self._last_ticket = job.key
                self._accept(job)

    def _accept(self, job: Job) -> None:
        try:
            header, body = unpack(self._node.mailbox, job.body)
            if header["to"] < self._first_id:
                return
            handle = partial(self._handle, body, job.key, header["caller"] and Entry(*header["caller"]))
            direct = self._solo and body["method"] == "ping"  # a solo task blocks the event loop
        except Exception as error:
            log.error("ignoring an invalid control command: %r", error)
        else:
            if direct:
                handle()
            else:
                self._in_event_loop(handle)

    def _handle(self, body: dict[str, Any], ticket: str, caller: Entry | None) -> None:
        node = copy(self._node)
        node.state.app.clock.forward()
        node.reply = lambda data, **_: self._reply(data, ticket, caller) if caller else None

        try:
            node.handle_message({**body, "reply_to": {"exchange": "", "routing_key": ""}})
        except WorkerShutdown as shutdown:
            state.should_stop = shutdown.code or 0
            self._call_soon(lambda: None)  # wakes the event loop
        except Exception:
            log.exception("cannot complete the control command %r", body.get("method"))

    def _reply(self, data: object, ticket: str, caller: Entry) -> None:
        directory = self._outbox
        inbox = directory.mailbox(caller.slot)
        try:
            directory.run([directory.put(inbox, ticket, pack(self._node.mailbox, data))])
            if not directory.holds(caller):  # it has given up
                directory.run([directory.cancel(inbox, ticket)])
        except Error as error:
            log.warning("cannot reply to a control command: %s", error)
