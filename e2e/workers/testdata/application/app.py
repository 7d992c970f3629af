"""The application that docs/application-tests.md tests."""
import sqlite3
from contextlib import closing
from pathlib import Path

import qserver

client = qserver.Client()
work = print


def sign_up(to: str) -> None:
    client.enqueue("mail", to)


def place_order(item: str) -> None:
    with closing(sqlite3.connect("test.db")) as db, db:
        db.executescript(Path("outbox.sql").read_text())
        db.execute("INSERT INTO qserver_outbox (queue, body) VALUES ('ship', ?)", [item])
