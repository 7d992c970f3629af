"""Writes the Celery bodies in this directory: scripts/environments/run newest python3 produce.py

It needs the package msgpack.
"""

import json
from datetime import date
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from celery import Celery, signals, signature

ADDRESS = "o'neil@example.com"


def save(name: str, protocol: int = 2, **options: Any) -> None:
    app = Celery(broker="memory://")
    app.conf.task_protocol = protocol
    app.send_task("shop.send", **options)
    message = app.connection().channel()._get("celery")
    Path(__file__).with_name(f"celery-{name}.txt").write_text(json.dumps({"headers": message["headers"], **message}))


long = {"html": "<p>Thank you for your order.</p>" * 100, "to": ADDRESS, "password": "hunter2"}
save("mail", kwargs=long)
save("compressed", kwargs=long, compression="gzip")
save("list", args=[list(range(4000, 5000))])
save("login", kwargs={"to": ADDRESS, "auth": {"apiKey": "hunter2"}, "tokens": ["a'b", "hunter2"]})
save("shadow", shadow="shop.welcome")
save("masked", args=["hunter2"], argsrepr="(...)")
save("masked-long", args=["hunter2"], argsrepr="(...)", kwargs=long)
save("protocol1-masked", protocol=1, args=["hunter2"], argsrepr="(<card>,)")
save("deep", args=[{"order": {"customer": {"contact": {"to": ADDRESS}}}}])
save("chain", chain=[signature("shop.notify", args=[ADDRESS], priority=5)])
save("link", args=[ADDRESS, "See " + "x" * 1100 + " 4711"])
save("types", args=(date(2026, 5, 6), None, True, 1.25, {7: "o'clock\n"}, (1,), [[(1,)]], "請求書 " * 300, ADDRESS))

values = [ADDRESS, "word " * 300, 4711, -70000, 2**40, 1.25, None, {"name": "山田"}, b"bytes", b"\xff K ", "y" * 65]
chain = [signature("shop.notify", args=["chained"], priority=5)]
common = {"kwargs": {"pin": "hunter2"}, "kwargsrepr": "{...}", "chain": chain}
customer = SimpleNamespace(addresses={"dora@example.com"}, since=date(2026, 5, 6), owes=Decimal("19.99"))
customer.payer = customer
save("pickle", serializer="pickle", compression="gzip", args=[*values, customer], **common)
save("msgpack", serializer="msgpack", args=values, **common)


def mask(headers: dict[str, Any], **_: Any) -> None:
    for name in ("argsrepr", "kwargsrepr"):
        headers[name] = headers[name].replace("['hunter2']", "[...]").replace("hunter2", "hun...")


signals.before_task_publish.connect(mask)
save("signal", args=[ADDRESS, ["hunter2"]], kwargs={"pin": "hunter2", **long})
