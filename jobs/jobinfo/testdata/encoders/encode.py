"""Encodes each line of JSON on standard input for search_property_test.go."""

import json
import pickle
import sys
from base64 import b64encode
from typing import Any

from celery import Celery, signature
from kombu.serialization import register_msgpack
from pip._vendor import msgpack

sys.modules["msgpack"] = msgpack  # the test environments have only pip's copy
register_msgpack()

apps = {protocol: Celery(broker="memory://", task_protocol=protocol) for protocol in (1, 2)}
channel = apps[2].connection().channel()


def task(protocol: int = 2, **options: Any) -> bytes:
    apps[protocol].send_task("shop.send", **options)
    message = channel._get("celery")
    return json.dumps({"headers": message["headers"], **message}).encode()


for line in sys.stdin.buffer:
    value = json.loads(line)
    bodies = {
        "json": json.dumps(value).encode(),
        "celery": task(kwargs=value),
        "celery gzip": task(args=[value], compression="gzip"),
        "celery pickle": task(kwargs=value, serializer="pickle"),
        "celery msgpack": task(kwargs=value, serializer="msgpack"),
        "celery chain": task(chain=[signature("shop.notify", kwargs=value)]),
        "celery protocol 1": task(protocol=1, kwargs=value),
        "unread pickle": pickle.dumps(value),
        "unread msgpack": msgpack.packb(value),
    }
    print(json.dumps({name: b64encode(body).decode() for name, body in bodies.items()}))
