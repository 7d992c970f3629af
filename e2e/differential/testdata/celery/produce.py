"""produce.py SCENARIO sends the scenario's tasks and a backlog. After the gate "report", it logs their results and what is left."""
import sys
import threading
import time
from datetime import datetime, timezone

from celery import Celery, chain, chord, group

import shop
from shop import add, errback, raises, say, total


def outcomes():
    for name in "ab":
        shop.paired.delay(name)
    return {
        "retries": shop.retries.delay(),
        "autoretries": shop.autoretries.apply_async(link_error=errback.s()),
        **{name: raises.apply_async([name], link_error=errback.s()) for name in ("unexpected", "expected", "ignore")},
        "unknown": shop.app.send_task("shop.missing"),
        "requeued": shop.rejects.delay(True),
        "rejected": shop.rejects.delay(False),
    }


def canvas():
    return {
        "chain": chain(add.s(1, 1), add.s(1), add.s(1)).delay(),
        "broken chain": chain(raises.s("unexpected"), say.si("unreachable")).on_error(errback.s()).delay(),
        "link": add.apply_async((5, 5), link=add.s(5)),
        "group": group(add.s(6, 6), add.s(7, 7)).delay().results[1],
        "chord": chord([add.s(8, 8), add.s(9, 9)], total.s()).delay(),
        "broken chord": chord([raises.s("unexpected"), add.s(0, 0)], total.s().on_error(errback.s())).delay(),
        "replaced": shop.replaced.delay(),
    }


def times():
    now = time.time()
    return {
        "countdown": shop.due.apply_async(("countdown", now + 4), countdown=4),
        "eta": shop.due.apply_async(("eta", now + 4), eta=datetime.fromtimestamp(now + 4, timezone.utc)),
        "expired": shop.due.apply_async(("expired", now), expires=0.001),
        "unexpired": shop.due.apply_async(("unexpired", now), expires=3600),
        **{f"limited {i}": shop.limited.delay() for i in range(3)},
    }


def time_limits():
    return {
        "soft": shop.hangs.apply_async(soft_time_limit=1, link_error=errback.s()),
        "hard": shop.hangs.apply_async(time_limit=0.1, link_error=errback.s()),
    }


def priority_across_queues():
    say.apply_async(["priority 9 in the first queue"], queue="a", priority=9)


def options():
    other = Celery(broker=shop.app.conf.broker_url, broker_transport_options={"global_keyprefix": "production:"}, set_as_current=False)
    other.send_task(say.name, ["production"])
    for queue in "bab":
        say.apply_async([f"queue {queue}"], queue=queue)
    for priority in 9, 3, 6, 0:
        say.apply_async([f"priority {priority}"], priority=priority)


def gated():
    return {"gated": shop.gated.delay()}


def revoked_while_running():
    results = {
        "running": shop.gated.delay(),
        "prefetched": add.delay(1, 1),
        "listed": add.delay(2, 2),
        "stamped": add.s(3, 3).stamp(batch="a").delay(),
        "kept": add.s(4, 4).stamp(batch="b").delay(),
        "elsewhere": add.delay(5, 5),
    }
    threading.Thread(target=revoke, args=[results]).start()
    return results


def revoke(results):
    shop.wait_for("revoke")
    control, answered = shop.app.control, {"reply": True, "timeout": 100, "limit": 1}
    inspect = control.inspect(timeout=100, limit=1)
    shop.log(f"ping {list(inspect.ping().values())}")
    shop.log(f"active {[task['name'] for tasks in inspect.active().values() for task in tasks]}")
    control.revoke(results["elsewhere"].id, destination=["other@host"])
    control.revoke([results[name].id for name in ("prefetched", "listed")], **answered)
    control.revoke_by_stamped_headers({"batch": "a"}, **answered)
    results["running"].revoke(terminate=True)


def controlled_while_busy():
    running = shop.gated.delay()
    threading.Thread(target=control_busy_worker, args=[running]).start()


def control_busy_worker(running):
    def ask(command, **arguments):
        [reply] = shop.app.control.broadcast(command, arguments, pattern="celery@*", matcher="glob", reply=True, timeout=100, limit=1)
        return next(iter(reply.values()))

    shop.wait_for("control")
    shop.log(f"reserved {len(ask('reserved'))}")
    shop.log(f"query_task {ask('query_task', ids=[running.id])[running.id][0]}")
    shop.log(f"stats {ask('stats')['total']}")
    shop.log(f"registered {any(add.name in name for name in ask('registered'))}")
    for command, arguments in (
        ("rate_limit", {"task_name": say.name, "rate_limit": "100/s"}), ("time_limit", {"task_name": say.name, "hard": 600}),
        ("add_consumer", {"queue": "extra"}), ("add_consumer", {"queue": "unused"}), ("cancel_consumer", {"queue": "unused"}),
        ("enable_events", {}), ("pool_grow", {"n": 1}),
    ):
        shop.log(f"{command} {list(ask(command, **arguments))}")
    say.apply_async(["from the added queue"], queue="extra")
    shop.log(f"active_queues {sorted(queue['name'] for queue in ask('active_queues'))}")


def inspected_countdown():
    waiting = add.apply_async((1, 1), countdown=3600)

    def inspect():
        shop.wait_for("control")
        worker = shop.app.control.inspect(timeout=100, limit=1)
        for command, replies in ("scheduled", worker.scheduled()), ("query_task", worker.query_task(waiting.id)):
            shop.log(f"{command} {sum(map(len, replies.values()))}")

    threading.Thread(target=inspect).start()


def pairs_while_busy():
    shop.gated.delay()
    member, link = add.s(1, 1), add.s(3)
    revoked = [member.freeze().id, link.freeze().id]
    results = {
        "chord": chord([member, add.s(2, 2)], total.s().on_error(errback.s())).delay(),
        "chain": chain(add.s(3, 3), link, add.s(4)).delay(),
        "retry in a chord": chord([shop.retries_with_priority.si().set(priority=6)], add.si(5, 5)).delay(),
    }

    def revoke_parts():
        shop.wait_for("revoke")
        shop.app.control.revoke(revoked, reply=True, timeout=100, limit=1)
        results["expired countdown"] = shop.due.apply_async(("expired", 0), countdown=0.2, expires=0.1)
        (shop.DIR / "gate").touch()

    threading.Thread(target=revoke_parts).start()
    return results


def out_of_memory():
    return {"memory": raises.apply_async(["memory"], link_error=errback.s())}


def revoked_without_a_worker():
    results = {"ready": add.delay(1, 1), "delayed": add.apply_async((2, 2), countdown=0.5), "stamped": add.s(3, 3).stamp(batch="a").delay()}
    shop.app.control.revoke([results["ready"].id, results["delayed"].id])
    shop.app.control.revoke_by_stamped_headers({"batch": "a"})
    return results


def chord_with_a_group_body():
    body = group(add.si(1, 1), add.si(2, 2))
    results = body.freeze().results
    chord([raises.s("unexpected"), add.s(0, 0)], body).delay()
    return {"first": results[0], "second": results[1]}


def configured_kills():
    tasks = shop.killed_and_rejected, shop.killed_and_failed, shop.killed_after_ack
    return {task.name: task.apply_async([task.name], link_error=errback.s()) for task in tasks}


def kills():
    always = shop.killed.s("killed always", True).on_error(errback.s())
    return {"always": always.freeze(), "once": shop.killed.delay("killed once"), "chord": chord([always, add.s(1, 1)], total.s()).delay()}


results = globals()[sys.argv[1]]() or {}
for _ in range(20):
    say.delay("backlog")
(shop.DIR / "sent").touch()
shop.wait_for("report")
for name, result in results.items():
    value = type(result.result).__name__ if isinstance(result.result, Exception) else result.result
    shop.log(f"{name}: {result.state} {value or ''}".strip())
with shop.app.connection() as connection:
    shop.log(f"left: {connection.default_channel._size('celery')}")  # a passive declare fails on Redis if the queue is empty
