"""Adapts `celery worker`, so that every message is settled and a shutdown neither starts nor repeats a task."""

import gc
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from billiard.einfo import ExceptionInfo
from billiard.pool import Pool as ProcessPool
from celery.exceptions import WorkerLostError, WorkerShutdown
from celery.platforms import EX_FAILURE
from celery.worker import consumer, state
from kombu.utils.compat import detect_environment

from .._commands import describe
from .._forks import call_job, resume
from .._keeper import log
from ..errors import Error
from ._backend import surviving
from ._backlog import Outbound, apply_batch, drop_if_lost, request_of, watch_batches
from ._canceled_tasks import end_canceled
from ._cancellation import PROPERTY
from ._channel import Channel, Delivery
from ._internals import check_worker
from ._ledger import ledger
from ._listener import Control
from ._outage import SPENT, Outage, postpone_time_limits
from ._results import ResultReads
from ._signals import defer_shutdown_handlers
from ._tasks import adapt_task, give_backs_of, has_own_strategy, mix_in
from ._transport import Transport

_IN_PROCESS_POOLS = {f"celery.concurrency.{name}" for name in ("solo", "thread", "gevent", "eventlet")}


def adapt(worker: Any) -> None:
    with worker.app.connection_for_read() as connection:
        if isinstance(connection.transport, Transport):
            check_worker()
            Transport.check_connection = False
            worker.consumer_cls = mix_in(Consumer, worker.consumer_cls)


def require_adapted(worker: Any) -> None:
    """Stops a worker that has Celery's own consumer, which acks a task before it runs.

    With gevent or eventlet, a URL's prefix imports the transport only after worker_init, which is too late.
    """
    if not isinstance(worker.consumer, Consumer) and isinstance(worker.app.connection_for_read().transport, Transport):
        log.critical(
            "the worker cannot start, because qserver could not set up late acks, so a crash would lose tasks. "
            "Start it with --include qserver.celery, and choose its broker and any consumer class before worker_init"
        )
        raise WorkerShutdown(EX_FAILURE)


def _stopping() -> bool:
    for flag in state.should_stop, state.should_terminate:
        if flag is not None and flag is not False:  # 0 is an exit code
            return True
    return Consumer.shutting_down


def _exit_with(transport: Transport, error: Exception) -> None:
    """Starts a warm shutdown from any thread. An exception in the event loop would let the pool start its backlog."""
    if not _stopping():
        state.should_stop = EX_FAILURE
        reason = describe(error.with_traceback(None) if isinstance(error, Error) else error)
        log.critical("the worker is stopping: %s", reason)
        transport.wake()


def _require_fork(pool: Any) -> None:
    """A child that is not forked lacks the adapted tasks and the shared memory, and would lose or repeat tasks.

    Only a pool that has started knows its method, which Celery, billiard and the application can each choose.
    """
    if isinstance(pool, ProcessPool) and (method := pool._ctx.get_start_method()) != "fork":
        log.critical(
            "the worker cannot start, because qserver needs a pool that forks its children, and this one uses %r. "
            'Call billiard.set_start_method("fork", force=True) where you create the app, and leave '
            'worker_pool_start_method at "fork". Or start the worker with --pool threads', method,
        )
        raise WorkerShutdown(EX_FAILURE)


class Consumer(consumer.Consumer):
    Blueprint: Any
    on_task_request: Callable[[Any], object]
    shutting_down = False  # Celery sets its own flags only after the receivers of worker_shutting_down have returned

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        steps = [*self.Blueprint.default_steps, Control]
        self.Blueprint = type("Blueprint", (self.Blueprint,), {"default_steps": steps})
        super().__init__(*args, **kwargs)

        self._result_reads = ResultReads()
        self.on_task_request = partial(self._send_to_pool, self.on_task_request)

        # Celery implements it only for Redis; with late acks, this is equivalent.
        if self.app.conf.get("worker_disable_prefetch"):
            self.app.conf.worker_disable_prefetch = False
            self.prefetch_multiplier = 1
            self.initial_prefetch_count = self.controller.max_concurrency or self.controller.concurrency

        for task in self.app.tasks.values():  # before the pool forks
            adapt_task(task, standard_pool=type(self.pool).__module__.startswith("celery."))
            watch_batches(task)
        self._outage = Outage(self.app, _stopping)
        ledger()

        self._pool_checks_starts = type(self.pool).__module__ in _IN_PROCESS_POOLS  # by calling drop_if_lost
        if type(self.pool).__module__ in _IN_PROCESS_POOLS:
            self.pool.on_apply = _guarded(self.pool.on_apply)
        elif any(map(has_own_strategy, self.app.tasks.values())):
            # A Strategy that ignores a lost child leaves its messages in a reference cycle; see
            # Channel.release_when_dropped.
            self.pool.apply_async = partial(
                self.pool.apply_async, error_callback=lambda _: self.timer.call_after(0.1, gc.collect),
            )

    def _send_to_pool(self, send: Callable[[Any], object], request: Any) -> None:
        # A task can lose its lease while it waits for a rate limit or an ETA, and then runs on another worker.
        if not drop_if_lost(request):
            message = request.message
            properties = request.request_dict["properties"]
            properties[SPENT] = bool(message.job.previous_error) and not give_backs_of(request).next
            properties[PROPERTY] = message.channel.lease_label(message.job)
            message.committed = not self._pool_checks_starts
            send(request)

    @staticmethod
    def note_shutdown() -> None:
        Consumer.shutting_down = True

    def start(self) -> None:
        # Under gevent, a signal handler blocks the greenlet that it interrupts, which can deadlock a cold shutdown.
        if type(self.pool).__module__ == "celery.concurrency.gevent" and detect_environment() == "gevent":
            defer_shutdown_handlers(self.note_shutdown)

        pool: Any = getattr(self.pool, "_pool", None)
        _require_fork(pool)
        self._result_reads.watch(pool)  # a shutdown must finish a half-read result, or its task runs again
        if hasattr(pool, "outbound_buffer"):  # a task can lose its lease while it waits there for a child
            pool.outbound_buffer = Outbound(pool)
            self._pool_checks_starts = True
            postpone_time_limits(self._outage, pool, self.timer)

        if type(self.pool).__module__ == "celery.concurrency.prefork":
            lease = self.app.conf.broker_transport_options.get("lease", Channel.lease)
            self.timer.call_repeatedly(lease / 3, self._resume_children)

        self._outage.start(self._send_hint)
        try:
            super().start()
        finally:
            self._outage.stop()

    def _send_hint(self, waiting: str | None) -> None:
        if tasks := self.task_consumer:
            tasks.channel.send_hint(waiting)

    def _resume_children(self) -> None:
        """A stopped child would keep its task, whose lease the keeper extends forever."""
        for child in self.pool._pool._pool:
            if child.pid:
                resume(child.pid, "a child of the pool")

    def _schedule_bucket_request(self, bucket: Any) -> None:
        """Keeps tasks that will not start from using up their rate limit."""
        with suppress(IndexError):
            entry = bucket.contents.popleft()
            while drop_if_lost(entry[0]):
                entry = bucket.contents.popleft()
            bucket.contents.appendleft(entry)
        super()._schedule_bucket_request(bucket)

    def connect(self) -> Any:
        connection = super().connect()
        connection.transport.stopping = _stopping
        connection.transport.fail = partial(_exit_with, connection.transport)
        connection.default_channel.paused = self._outage.paused
        connection.default_channel.end_canceled = partial(end_canceled, self)
        return connection

    def call_soon(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        # Celery defers acks to its event loop, which other threads do not wake and a solo task blocks. Ours are
        # thread-safe.
        if isinstance(getattr(function, "__self__", None), Delivery):
            return function(*args, **kwargs)

        # The event loop keeps deferred calls in a set, so a cancel_consumer could overtake the add_consumer before it.
        if self.connection and function in (self.add_task_queue, self.cancel_task_queue):
            return self.connection.transport.call_soon(partial(function, *args, **kwargs))

        return super().call_soon(function, *args, **kwargs)

    call_soon_ack = call_soon  # Celery 5.7 acks through this

    def update_strategies(self) -> None:
        super().update_strategies()
        for name, task in self.app.tasks.items():
            if has_own_strategy(task):
                self.strategies[name] = _untracked(self.strategies[name])

    def create_task_handler(self, *args: Any, **kwargs: Any) -> Callable[[Delivery], None]:
        handle = super().create_task_handler(*args, **kwargs)
        tasks = self.app.tasks

        def on_message(message: Delivery) -> None:
            try:
                if task := getattr(message.job, "revoked_id", ""):
                    state.revoked.add(task)

                known = tasks.get(message.headers.get("task"))  # protocol 1 has no such header
                if delay := self._outage.pass_over(message.job.previous_error, acks_late=not known or known.acks_late):
                    message.channel.requeue(message.job, delay)
                else:
                    handle(message)
            except (LookupError, TypeError, ValueError, AttributeError) as error:
                # A malformed task would crash every worker in turn.
                if message.acknowledged:
                    raise
                self.on_invalid_task(None, message, error)

        return on_message

    def on_decode_error(self, message: Delivery, exc: Exception) -> None:
        message.failure = describe(exc)
        super().on_decode_error(message, exc)

    def on_unknown_message(self, body: object, message: Delivery) -> None:
        message.failure = "InvalidTaskError: the message names no task"
        super().on_unknown_message(body, message)

    def on_unknown_task(self, body: object, message: Delivery, exc: Exception) -> None:
        message.failure = f"NotRegistered: {exc}"
        with surviving("report an unknown task"):
            super().on_unknown_task(body, message, exc)
        if not message.acknowledged:  # it is also malformed
            message.reject()

    def on_invalid_task(self, body: object, message: Delivery, exc: Exception) -> None:
        message.failure = f"InvalidTaskError: {describe(exc)}"
        super().on_invalid_task(body, message, exc)

    def cancel_active_requests(self) -> None:
        # Celery sets this only later in its signal handler, which gevent may run in a greenlet that is about to be
        # killed.
        state.should_terminate = EX_FAILURE
        cancel = getattr(super(), "cancel_active_requests", None) or super().cancel_all_unacked_requests
        cancel()

    cancel_all_unacked_requests = cancel_active_requests  # its name in Celery 5.5

    def close(self) -> None:
        """Runs before the prefork pool closes, which would hang on a task that is only partly written to a child."""
        self._result_reads.finish()
        for result in self._sent_to_children():
            pool = self.pool._pool
            if (writer := result._writer()) in pool._active_writers:
                pool._flush_writer(result._write_to, writer)
                pool._join_exited_workers()  # a child that was being recycled leaves a full pipe behind

    def on_close(self) -> None:
        # The prefork pool is about to forget the tasks whose start it has not seen yet. Those already sent to a child
        # run anyway: their acks would be lost, and the child would wait 30 seconds for its result to be read.
        for result in self._sent_to_children():
            result._accepted = True
            if request := request_of(result._accept_callback):
                request.message.started = True
        super().on_close()

        if not self.task_consumer or not _stopping():
            return

        backlog_flushed = self.pool.flush and self.hub
        if backlog_flushed or type(self.pool).__module__ in _IN_PROCESS_POOLS:
            self.task_consumer.cancel()
            for message in list(self.task_consumer.channel.unsettled.values()):
                if not message.started:
                    message.channel.requeue(message.job)

    def _sent_to_children(self) -> list[Any]:
        """Returns the pending results of what the prefork pool has begun to send to a child."""
        pending = getattr(getattr(self.pool, "_pool", None), "_cache", {})
        return [result for result in list(pending.values()) if getattr(result, "_write_to", None)]


def _untracked(strategy: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a task's own Strategy, which does not tell when its messages start.

    A shutdown releases them only at the end.
    """
    def handle(message: Delivery, *args: Any, **kwargs: Any) -> Any:
        message.channel.release_when_dropped(message)
        return strategy(message, *args, **kwargs)

    return handle


def _guarded(on_apply: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps an in-process pool.

    Unwrapped, it starts its backlog during a shutdown, never settles a task that calls exit, and acks a killed
    greenlet's task.
    """
    def apply(target: Any, args: Any, kwargs: Any, **options: Any) -> Any:
        if not (request := request_of(options.get("accept_callback"))):
            return apply_batch(on_apply, target, args, kwargs, **options)
        message = request.message

        def requeue() -> None:
            message.started = False
            message.channel.requeue(message.job)

        def accept(*details: object) -> None:
            message.started = True  # before the check, so that on_close cannot requeue a task that passes it
            if _stopping():
                requeue()
            elif drop_if_lost(request):
                message.started = False
            elif (state.revoked_stamps or request.id in state.revoked) and request.revoked():
                # It was revoked while it waited in the pool.
                message.started = False
            else:
                options["accept_callback"](*details)

        def run() -> Any:
            try:
                return call_job(lambda: target(*args, **kwargs)) if message.started else None
            except BaseException as error:
                if isinstance(error, Exception) and not isinstance(error, MemoryError):  # of the backend or an errback
                    return ExceptionInfo()

                killed = type(error).__name__ == "GreenletExit"
                # A task's WorkerShutdown would end every worker in turn.
                exited = isinstance(error, SystemExit) and not _stopping()
                # Celery's tracer lets MemoryError through.
                if not killed and not exited and not isinstance(error, Exception):
                    raise

                if killed and request.cancelled:
                    requeue()
                elif killed and request.terminated:  # the revocation settles it
                    message.started = False
                return ExceptionInfo((WorkerLostError, WorkerLostError(repr(error)), error.__traceback__))

        def finish(result: object) -> None:
            if message.started:
                (request.on_failure if isinstance(result, ExceptionInfo) else options["callback"])(result)

        return on_apply(run, (), {}, **options | {"accept_callback": accept, "callback": finish})

    return apply
