"""The options of apply_async that set a task's group and key. Celery passes them to the transport as properties."""

from typing import Any

from celery._state import get_current_worker_task

from ._options import warn_ignored

_KEPT = "qserver_group", "qserver_group_limit"
_OPTIONS = (*_KEPT, "qserver_key", "qserver_unique")


def take_options(message: dict[str, Any]) -> tuple[dict[str, Any], bool]:
    """Returns a GroupedMessage's fields and whether it is unique.

    Moves the group into the headers, which Celery copies to a retry.
    """
    headers, properties = message["headers"], message["properties"]
    given = {name: properties.pop(name) for name in list(properties) if name.startswith("qserver_")}
    if unknown := given.keys() - _OPTIONS:
        raise ValueError(f"unknown task options {sorted(unknown)}: expected {', '.join(_OPTIONS)}")

    task = get_current_worker_task()
    # Task.retry and Task.replace send a successor with the running task's ID.
    successor = bool(task and task.request.id and task.request.id == properties.get("correlation_id"))
    retry = bool(headers.get("retries"))
    kept = (task.request.headers or {}) if successor and retry else headers  # retry(headers=…) discards them
    by_precedence = (kept, given) if retry else (given, kept)
    source = next((each for each in by_precedence if each.get("qserver_group") is not None), given)
    group, limit = (None if source.get(name) is None else str(source[name]) for name in _KEPT)

    if group is not None:
        headers.update(qserver_group=group, qserver_group_limit=limit)
    if retry or successor:  # a new message with a key from task_routes would be dropped, or replace a newer task
        return {"group": group, "group_limit": limit}, False
    return {"group": group, "group_limit": limit, "key": given.get("qserver_key")}, bool(given.get("qserver_unique"))


def check_task(task: Any) -> None:
    """Reports options in a task's decorator or class, which Celery does not pass to the transport."""
    for name in _OPTIONS:
        if getattr(task, name, None) is not None:
            warn_ignored(f"{name} on the task {task.name}", "pass it to apply_async, or set it in task_routes")
