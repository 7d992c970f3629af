"""Runs the code in its argument within a transaction that rolls back, and within one that commits."""
import os
import sys
import textwrap

import django
import qserver.celery
from celery import Celery
from django.db import transaction

django.setup()
from shop.models import Order  # noqa: E402

client = qserver.Client()
app = Celery("shop", broker=os.environ["QSERVER_URL"], task_default_queue="jobs")


@app.task
def send_mail(to: str) -> None:
    pass


for number, email in (2, "rolled back"), (3, "committed"):
    order = Order(id=number)
    order.email = email
    with transaction.atomic():
        exec(textwrap.dedent(sys.argv[1]))
        assert client.counts("jobs").ready == 0, "a worker could run the task before the commit"
        transaction.set_rollback(email == "rolled back")
assert list(Order.objects.values_list("id", flat=True)) == [1, 3]
