"""Executes one command for each line of JSON on standard input. See driver_test.go."""

from __future__ import annotations

import json
import sys
import threading
from collections.abc import Iterator
from typing import Any

import watchcast


class Driver:
    client: watchcast.Client
    copy: watchcast.Mirror
    changes: Iterator[set[str]]
    leases: dict[str, watchcast.Hold | watchcast.Lock] = {}
    losses: dict[str, threading.Event] = {}

    def connect(self, urls: list[str], options: dict[str, Any]) -> None:
        self.client = watchcast.Client(urls, **options)

    def get(self, key: str) -> dict[str, Any]:
        entry = self.client.get(key)
        return {"key": entry.key, "value": entry.value, "revision": entry.revision, "ttl": entry.ttl}

    def history(self, key: str) -> list[dict[str, Any]]:
        return [
            {"op": v.op, "value": v.value, "revision": v.revision, "author": v.author,
             "time": v.time and v.time.isoformat()}
            for v in self.client.history(key)
        ]

    def purge(self, key: str) -> int:
        return self.client.delete(key, purge=True)

    def entries(self, match: str) -> dict[str, Any]:
        return {entry.key: entry.value for entry in self.client.list(match)}

    def put(self, key: str, value: Any, ttl: float | None = None) -> int:
        return self.client.put(key, value, ttl=ttl)

    def cas(self, key: str, revision: int, value: Any) -> int:
        return self.client.compare_and_set(key, revision, value)

    def delete(self, key: str) -> int:
        return self.client.delete(key)

    def batch(self, values: dict[str, Any], fence: str = "") -> int:
        operations: list[watchcast.Operation] = []
        for key, value in values.items():
            operations.append(watchcast.Delete(key) if value is None else watchcast.Put(key, value))
        if isinstance(lock := self.leases.get(fence), watchcast.Lock):
            operations.append(lock.fence())
        return self.client.batch(operations)

    def mirror(self, match: str) -> None:
        self.copy = self.client.mirror(match)
        self.changes = self.copy.changes()

    def next(self) -> dict[str, Any]:
        next(self.changes)
        return self.copy.state()

    def hold(self, key: str, value: str, ttl: float) -> None:
        lost = self.losses[key] = threading.Event()
        self.leases[key] = self.client.hold(key, value, ttl=ttl, on_lost=lambda _: lost.set())

    def lock(self, name: str, ttl: float, timeout: float | None = None) -> str:
        lost = self.losses[name] = threading.Event()
        self.leases[name] = self.client.lock(name, ttl=ttl, timeout=timeout, on_lost=lambda _: lost.set())
        return self.leases[name].key

    def held(self, name: str) -> bool:
        lock = self.leases[name]
        return isinstance(lock, watchcast.Lock) and lock.held

    def lost(self, name: str) -> None:
        self.losses[name].wait()
        raise self.leases[name].error or AssertionError("there is no error")

    def release(self, name: str) -> None:
        self.leases[name].release()


driver = Driver()
for line in sys.stdin:
    command, *arguments = json.loads(line)
    try:
        reply = {"result": getattr(driver, command)(*arguments)}
    except (watchcast.Error, TimeoutError, TypeError) as e:
        reply = {"error": type(e).__name__, "message": str(e)}
    print(json.dumps(reply), flush=True)
