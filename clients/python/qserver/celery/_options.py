"""Celery's broker settings.

Each is honored, refused or reported as ignored, unless only Redis's internals depend on it.
"""

from functools import cache
from importlib.util import find_spec
from typing import Any

from .._keeper import log
from ..url import URL

HONORED = "lease", "backoff", "name", "queue_order_strategy", "global_keyprefix", "priority_steps", "wait_for_stores"
_HARMLESS = {
    # kombu's own, and the retry policy of a publish, which it copies into the transport options
    "body_encoding", "deadletter_queue", "max_retries", "interval_start", "interval_step", "interval_max",
    "connect_retries_timeout", "retry_errors", "retry_policy", "errback", "callback", "on_revive", "polling_interval",
    "confirm_publish",
    "socket_timeout", "socket_connect_timeout",  # see connection_limits
    # Redis's keys and connections
    "sep", "unacked_key", "unacked_index_key", "unacked_mutex_key", "unacked_mutex_expire", "unacked_restore_limit",
    "fanout_prefix", "fanout_patterns", "socket_keepalive", "socket_keepalive_options", "max_connections",
    "health_check_interval", "retry_on_timeout",
}
_REPLACED = {
    "visibility_timeout": "a task is redelivered only if its worker is lost; see the option lease",
    "ack_emulation": (
        "the tasks of a lost worker are redelivered; set acks_late=False for those that must not run twice"
    ),
    "client_name": "use the option name",
    **dict.fromkeys(("master_name", "min_other_sentinels", "sentinel_kwargs"), "the URL alone selects the servers"),
}
_TLS_FILES = {"ca_certs": "ca", "certfile": "cert", "keyfile": "key"}


def check_transport_options(options: dict[str, Any]) -> None:
    others = options.keys() - HONORED - _HARMLESS
    unknown = others - _REPLACED.keys()
    if unknown:  # only these justify the slow import
        unknown -= _redis_options()
    if unknown:
        raise ValueError(f"unknown broker_transport_options {sorted(unknown)}; use {', '.join(HONORED)}")

    for name in sorted(others):
        warn_ignored(f"the transport option {name}", _REPLACED.get(name, "it applies only to Redis"))


def _redis_options() -> set[str]:
    """Returns the options of kombu's Redis transport, since a newer kombu may have more than are listed here."""
    if not find_spec("redis"):  # that transport cannot be imported without it
        return set()
    from kombu.transport.redis import SentinelChannel  # slow to import

    return set(SentinelChannel.from_transport_options)


def is_configured(app: Any, setting: str, old_name: str) -> bool:
    """Reports whether a setting comes from the application, and not from Celery's defaults."""
    prefixed = f"{app.namespace}_{setting}"
    names = setting, old_name, prefixed, prefixed.upper()
    *own_sources, _celery_defaults = app.conf.maps
    sources = *own_sources, app._preconf
    return any(name in source for source in sources for name in names)


def without_transport(url: str) -> str:
    """Removes the prefix that has kombu before 5.7 import the transport. It removes that only from the first URL."""
    return url and url.removeprefix("qserver.celery:Transport+")


def broker_url(settings: Any) -> URL:
    """Merges a kombu connection's URLs, which are joined with semicolons, and its other settings.

    The URLs take precedence.
    """
    urls = [URL.parse(without_transport(url)) for url in settings.alt or [settings.hostname]]
    if len({url._replace(hosts=()) for url in urls}) > 1:
        raise ValueError("all qserver broker URLs must have the same credentials and options")
    url = urls[0]._replace(hosts=tuple(dict.fromkeys(host for url in urls for host in url.hosts)))

    if settings.virtual_host not in (None, "", "/", 0, "0"):
        raise ValueError("qserver does not support broker_vhost: separate applications with the URL option prefix")
    if settings.port and all(isinstance(host, str) or host[1] != int(settings.port) for host in url.hosts):
        warn_ignored("broker_port", "put the port into the URL")

    if settings.userid and settings.password and not url.user:
        url = url._replace(user=settings.userid, password=settings.password)

    if settings.ssl and not url.tls:
        raise ValueError("broker_use_ssl requires a qservers:// URL")
    for name, value in settings.ssl.items() if isinstance(settings.ssl, dict) else ():
        if not (field := _TLS_FILES.get(name.removeprefix("ssl_"))):
            warn_ignored(f"{name} in broker_use_ssl", "it always verifies the server's certificate and host name")
        elif value and not getattr(url, field):
            url = url._replace(**{field: value})
    return url


@cache
def warn_ignored(setting: str, advice: str) -> None:
    log.warning("qserver ignores %s: %s", setting, advice)
