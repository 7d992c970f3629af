"""Shares TLS contexts between connections, because parsing the system's CAs takes tens of milliseconds."""

import _thread
import os
import re
import ssl
import time
from collections.abc import Hashable, Iterable
from functools import lru_cache

from .errors import AuthenticationFailed
from .url import URL

_HASHED = re.compile(r"[0-9a-f]{8}\.\d+")  # the names that OpenSSL looks for in a directory
_SCAN_INTERVAL = 1.0  # seconds between checks of those files, which take about as long as a handshake
_LOAD_TIME = 1.0  # seconds to wait for another thread's context. A signal handler may have interrupted that thread
_loading: dict[int, _thread.RLock] = {}  # by process ID


def tls_context(url: URL) -> ssl.SSLContext:
    """Returns a context with the current contents of the files.

    A forked child makes its own, because another thread may have held one of the context's locks during the fork.
    """
    versions = _versions([url.ca, url.cert, url.key]), None if url.ca else _system_versions()

    lock = _loading.setdefault(os.getpid(), _thread.RLock())
    locked = lock.acquire(timeout=_LOAD_TIME)
    try:
        return _load(url.ca, url.cert, url.key, (os.getpid(), versions))
    except OSError as error:
        raise AuthenticationFailed(
            f"cannot load the TLS files (ca={url.ca}, cert={url.cert}, key={url.key}): {error}"
        ) from error
    finally:
        if locked:
            lock.release()


def _system_versions() -> Hashable:
    paths = ssl.get_default_verify_paths()
    directories = os.environ.get(paths.openssl_capath_env, paths.openssl_capath).split(os.pathsep)
    versions = _versions([os.environ.get(paths.openssl_cafile_env, paths.openssl_cafile), *directories])
    return versions, *(_hashed_versions(each, (versions, time.monotonic() // _SCAN_INTERVAL)) for each in directories)


@lru_cache(16)
def _hashed_versions(directory: str, _cache_key: Hashable) -> Hashable:
    """Notices a CA that is overwritten in place, which does not change its directory."""
    try:
        return _versions(os.path.join(directory, name) for name in os.listdir(directory) if _HASHED.fullmatch(name))
    except OSError:
        return None


def _versions(files: Iterable[str | None]) -> Hashable:
    return tuple(_version(file) for file in files if file)


def _version(file: str) -> tuple[int, ...] | None:
    try:
        status = os.stat(file)
    except OSError:
        return None
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


@lru_cache(16)
def _load(ca: str | None, cert: str | None, key: str | None, _cache_key: Hashable) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # verifies the chain and the host name
    if ca:
        context.load_verify_locations(ca)
    else:
        context.load_default_certs()
    if cert:
        context.load_cert_chain(cert, key)
    return context
