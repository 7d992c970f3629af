"""python3 refused.py LIBRARY: see refusals_shown_test.go."""
import sys
from typing import Any

library, *options = sys.argv[1:]


def connect(port: str, login: list[str]) -> Any:
    address = "127.0.0.1:" + port
    if library == "pymemcache":
        import pymemcache
        return pymemcache.Client(address, default_noreply=False)
    if library == "python-memcached":
        import memcache
        return memcache.Client([address], socket_timeout=60)

    import pylibmc
    credentials = dict(zip(("username", "password"), login))
    return pylibmc.Client([address], binary="binary" in options, behaviors={"_poll_timeout": 60000}, **credentials)


for line in sys.stdin:
    port, call, key, size, *login = line.split()
    try:
        client = connect(port, login)
        result = client.get(key) if call == "get" else client.set(key, b"x" * int(size))
        print("ok" if result else "nothing")
    except Exception as error:
        print(f"{type(error).__name__}: {error}".replace("\n", " "))
