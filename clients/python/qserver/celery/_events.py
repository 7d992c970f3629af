"""Celery's event exchange, for kombu. See _event_mailboxes for how the events travel."""

import base64
import re
from collections.abc import Callable
from functools import partial, wraps
from typing import Any, NamedTuple

from kombu.exceptions import OperationalError
from kombu.transport import virtual
from kombu.transport.virtual.exchange import TopicExchange
from kombu.utils import json

from .._keeper import log
from .._pool import Pool
from ..errors import PermissionDenied, Refused, Unavailable
from . import _event_sender, _heartbeats
from ._channel import Channel
from ._control import ControlUnavailable, wake_workers
from ._event_mailboxes import EventMailboxes
from ._event_receiver import Receiver


def for_receivers(original: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps kombu's Queue.declare, because a channel is not told the exchange of the queue that it declares."""
    @wraps(original)
    def declare(queue: Any, nowait: bool = False, channel: Any = None) -> Any:
        if queue.exchange and (queue.auto_delete or queue.exclusive or queue.expires):
            target = channel or queue.channel
            if isinstance(target, EventChannel) and target.declare_receiver(queue):
                return queue.name
        return original(queue, nowait, channel)

    return declare


class _Binding(NamedTuple):
    app: Any
    directory: str
    routing_key: re.Pattern[str]


class _Subscription(NamedTuple):
    receiver: Receiver
    routing_key: re.Pattern[str]
    callback: Callable[[Any], object]


class _EventExchange(TopicExchange):
    type = "celery-events"

    def deliver(self, message: dict[str, Any], exchange: str, routing_key: str, **kwargs: Any) -> None:
        if not _heartbeats.is_muted(routing_key):
            try:
                directory = self.channel.state.exchanges[exchange]["directory"]
                pool = self.channel.connection.qserver._pool
                _event_sender.send(pool, directory, json.dumps(message).encode(), _reports_retry(message, routing_key))
            except (ValueError, RuntimeError) as error:  # the name is too long, or no thread can start
                log.debug("dropping a Celery event: %s", error)

        super().deliver(message, exchange, routing_key, **kwargs)  # to the ordinary queues that are bound to it


class EventChannel(Channel):
    exchange_types = {**Channel.exchange_types, _EventExchange.type: _EventExchange}

    def __init__(self, connection: Any, **kwargs: Any) -> None:
        self._bindings: dict[str, _Binding] = {}  # by queue
        self._subscriptions: dict[str, _Subscription] = {}  # by consumer tag
        super().__init__(connection, **kwargs)

    def _app_with_events_on(self, exchange: str | None) -> Any:
        return next((app for app in self._apps() if app.conf.event_exchange == exchange), None)

    def _directory_of(self, app: Any) -> str:
        return f"{self.global_keyprefix or ''}{app.conf.control_exchange}.pidbox.{app.conf.event_exchange}.pidbox"

    def exchange_declare(self, exchange: str | None = None, type: str = "direct", *args: Any, **kwargs: Any) -> None:
        if type == "topic" and (app := self._app_with_events_on(exchange)):
            super().exchange_declare(exchange, _EventExchange.type, *args, **kwargs)
            self.state.exchanges[exchange]["directory"] = self._directory_of(app)
        else:
            super().exchange_declare(exchange, type, *args, **kwargs)

    def declare_receiver(self, queue: Any) -> bool:
        """Returns False if the temporary queue is not for events."""
        if app := self._app_with_events_on(queue.exchange.name):
            self._bindings[queue.name] = _Binding(app, self._directory_of(app), _topic_pattern(queue.routing_key))
        return app is not None

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Any], object], consumer_tag: str, **options: Any,
    ) -> None:
        if not (binding := self._bindings.get(queue)):
            return super().basic_consume(queue, no_ack, callback, consumer_tag, **options)

        url, finder = self.connection.qserver.url, self.connection.qserver._pool.finder
        pool = Pool(url, finder=finder)
        mailbox = binding.app.control.mailbox
        wake = partial(wake_workers, mailbox, self.directory(mailbox.namespace))
        try:
            receiver = Receiver(EventMailboxes(pool, binding.directory), self.connection.wake, wake)
        except Unavailable as error:
            raise OperationalError(str(error)) from error
        except PermissionDenied as error:
            needed = f"put,take={url.stored_name(binding.directory)}*"
            raise ControlUnavailable(f"cannot receive events: the user needs the permissions {needed}") from error
        except Refused as error:
            raise ControlUnavailable(f"cannot receive events: {error}") from error
        self._subscriptions[consumer_tag] = _Subscription(receiver, binding.routing_key, callback)

    def basic_cancel(self, consumer_tag: str) -> None:
        if subscription := self._subscriptions.pop(consumer_tag, None):
            subscription.receiver.close()
        else:
            super().basic_cancel(consumer_tag)

    def message_to_python(self, raw_message: Any) -> Any:
        return raw_message if isinstance(raw_message, virtual.Message) else super().message_to_python(raw_message)

    def dispatch(self, stopping: Callable[[], bool]) -> bool:
        delivered = super().dispatch(stopping)
        for subscription in list(self._subscriptions.values()):
            delivered |= self._dispatch_event(subscription)
        return delivered

    def _dispatch_event(self, subscription: _Subscription) -> bool:
        """Delivers at most one message, because a receiver's limit counts these calls."""
        backlog = subscription.receiver.backlog
        while taken := backlog.take(0):
            try:
                payload = _matching(json.loads(taken[0]), subscription.routing_key)
                message = payload and virtual.Message(payload, channel=self)
            except Exception as error:
                log.error("ignoring an invalid event: %r", error)
                continue

            if message:
                if backlog:
                    self.connection.wake()
                subscription.callback(message)
                return True
        return False

    def close(self) -> None:
        for consumer_tag in list(self._subscriptions):
            self.basic_cancel(consumer_tag)
        super().close()


def _reports_retry(message: dict[str, Any], routing_key: str) -> bool:
    """Such an event is urgent. If another worker's report of the next try overtook it, monitors would show RETRY
    forever.
    """
    if routing_key == "task.multi":
        return b"task-retried" in base64.b64decode(message["body"])
    return routing_key == "task.retried"


def _topic_pattern(routing_key: str) -> re.Pattern[str]:
    """Returns a pattern for a key with a dot before it. As in AMQP, * is one word, and # is any number of words."""
    wildcards = {"*": r"\.[^.]+", "#": r"(?:\.[^.]+)*"}
    return re.compile("".join(wildcards.get(word) or re.escape("." + word) for word in routing_key.split(".")))


def _matching(payload: dict[str, Any], pattern: re.Pattern[str]) -> dict[str, Any] | None:
    """Returns the part of a message that a receiver has asked for.

    A prefork worker sends lists of events as task.multi, which a key such as task.failed would miss.
    """
    routing_key = payload["properties"]["delivery_info"]["routing_key"]
    if pattern.fullmatch("." + routing_key):
        return payload
    if not routing_key.endswith(".multi") or payload["content-type"] != "application/json":
        return None

    events = json.loads(base64.b64decode(payload["body"]))
    wanted = [event for event in events if pattern.fullmatch("." + event["type"].replace("-", "."))]
    return {**payload, "body": base64.b64encode(json.dumps(wanted).encode()).decode()} if wanted else None
