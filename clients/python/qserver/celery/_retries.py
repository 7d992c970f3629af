"""Applies Celery's settings for failing fast. The client does the retries, because kombu's would store a task twice."""

import os
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from functools import lru_cache, wraps
from itertools import islice
from typing import Any

from celery.app.defaults import DEFAULTS
from kombu.utils.functional import fxrange

from .._pool import Limits, limited
from ..url import URL

_POLICY = "max_retries", "interval_start", "interval_step", "interval_max"
_PUBLISH_DEFAULTS = DEFAULTS["task_publish_retry_policy"]
# The defaults of kombu's ensure_connection.
_CONNECT_DEFAULTS = {"max_retries": None, "interval_start": 2, "interval_step": 2, "interval_max": 30}
_MAX_RETRIES = 1000  # more count as unlimited

# The dedup ID of the current publish, which retry_errors can repeat.
dedup_id: ContextVar[str | None] = ContextVar("qserver_dedup", default=None)


def connection_limits(url: URL, connection: Any) -> Limits:
    """Returns the URL's limits, shortened by a kombu connection's settings.

    Celery's defaults would not outlast a failover.
    """
    options = connection.transport_options
    reply, connect = options.get("socket_timeout"), options.get("socket_connect_timeout")
    overall = float(connection.connect_timeout or 0)
    if overall >= DEFAULTS["broker_connection_timeout"]:
        overall = 0

    retry = _shortest(url.retry, options.get("connect_retries_timeout", overall))
    if policy := _policy(options):
        pauses = _pauses(**_PUBLISH_DEFAULTS | policy)
    else:  # as long as the default policy takes if every try times out
        tries = 1 + _PUBLISH_DEFAULTS["max_retries"]
        retry = _shortest(retry, tries * float(connect or reply or 0))
        pauses = None

    return Limits(retry, _shortest(url.timeout, reply), _shortest(url.timeout, connect or reply, overall), pauses)


def limit_publish(original: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps kombu's Producer.publish, which does not tell a transport about retry and retry_policy."""
    @wraps(original)
    def publish(producer: Any, *args: Any, **kwargs: Any) -> Any:
        if not (limits := _limits_of(connection := producer.connection)):
            return original(producer, *args, **kwargs)

        send, policy = original, kwargs.get("retry_policy") or {}
        if kwargs.get("retry"):
            # kombu would copy the policy into the transport options, where it would pass for the application's choice.
            send = connection.ensure(producer, original, **policy)
            kwargs["retry"] = False
            if (chosen := _policy(policy)) and chosen != _PUBLISH_DEFAULTS:
                limits = limits._replace(pauses=_pauses(**_PUBLISH_DEFAULTS | chosen))
        elif "retry" in kwargs:
            limits = limits._replace(pauses=())

        token = dedup_id.set(os.urandom(16).hex())
        try:
            with limited(limits):
                return send(producer, *args, **kwargs)
        finally:
            dedup_id.reset(token)

    return publish


def limit_connect(original: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps kombu's Connection.ensure_connection, which health checks call."""
    @wraps(original)
    def ensure_connection(connection: Any, *args: Any, **kwargs: Any) -> Any:
        if limits := _limits_of(connection):
            given = dict(zip(("errback", *_POLICY), args), **kwargs)
            pauses = _pauses(**_CONNECT_DEFAULTS | _policy(given))
            limits = limits._replace(retry=_shortest(limits.retry, given.get("timeout")), pauses=pauses)
        with limited(limits):
            return original(connection, *args, **kwargs)

    return ensure_connection


def _limits_of(connection: Any) -> Limits | None:
    """Returns None for other brokers, and in workers and beat."""
    transport: Any = getattr(connection, "transport", None)
    ours = getattr(transport, "driver_name", None) == "qserver"
    return transport.qserver._pool.limits if ours and transport.check_connection else None


def _policy(options: Mapping[str, Any]) -> dict[str, Any]:
    return {name: options[name] for name in _POLICY if name in options}


@lru_cache
def _pauses(
    max_retries: float | None, interval_start: float, interval_step: float, interval_max: float,
) -> tuple[float, ...] | None:
    if max_retries is None or float(max_retries) > _MAX_RETRIES:
        return None
    start, step, longest = (float(seconds or 0) for seconds in (interval_start, interval_step, interval_max))
    return tuple(islice(fxrange(start, start + longest, step, repeatlast=True), max(int(max_retries), 0)))


def _shortest(seconds: float, *settings: float | None) -> float:
    return min([seconds, *(float(setting) for setting in settings if setting)])
