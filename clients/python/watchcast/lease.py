"""Keys that live as long as this process renews them: held keys and locks."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from .encoding import subject_form
from .errors import Conflict, Error, LockLost, NotFound, Unavailable, UnknownOutcome
from .nodes import Nodes
from .store import PATIENCE, Check, Renew, Store, unique_id
from .watch import Update, Watch

log = logging.getLogger("watchcast")

OnLost = Callable[[Error], object]
Self = TypeVar("Self", bound="Lease")
TRANSIENT = (Unavailable, UnknownOutcome)


class Lease:
    """A key with a TTL that a thread renews. Leaving a with block releases it."""

    revision = 0
    """The revision of the key. For a lock it is a fencing token: each later holder has a higher one."""

    error: Error | None = None
    """Why the key was lost, or None."""

    def __init__(self, nodes: Nodes, key: str, ttl: float) -> None:
        if not 1 <= ttl < math.inf:
            raise ValueError(f"the TTL is {ttl} s; pass 1 or more")
        self.key = key
        self._nodes, self._ttl = nodes, ttl
        self._patience = min(PATIENCE, ttl / 8)  # leaves time to try other nodes before the lease ends
        self._on_lost: OnLost | None = None
        self._ended = threading.Event()
        self._ending = threading.Lock()

    def wait(self, timeout: float | None = None) -> bool:
        """Waits until the key is lost or released. Returns False after timeout."""
        return self._ended.wait(timeout)

    def release(self) -> None:
        """Deletes the key. If no node responds within a few seconds, the key expires instead."""
        self._end(None)
        self._delete()

    def __enter__(self: Self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        """Raises the reason if the key was lost during the block."""
        self.release()
        if self.error and kind is None:
            raise self.error

    def _store(self, timeout: float = 30.0) -> Store:
        return Store(self._nodes, False, min(timeout, 30.0), self._patience)

    def _renew(self, timeout: float) -> None:
        self._store(timeout).batch([Renew(self.key, self._ttl, self.revision)])

    def _delete(self) -> None:
        if self.revision:
            with suppress(Error):
                self._store(2 * PATIENCE).delete(self.key, if_revision=self.revision)

    def _end(self, error: Error | None) -> None:
        with self._ending:
            if self._ended.is_set():
                return
            self.error, on_lost = error, self._on_lost
            self._ended.set()
        if error and on_lost:
            _spawn(on_lost, error)

    def _report_to(self, on_lost: OnLost | None) -> bool:
        """Sets the callback, or returns False if the key is already lost."""
        with self._ending:
            self._on_lost = on_lost or (lambda error: log.warning("lost %s: %s", self.key, error))
            return not self._ended.is_set()


class Hold(Lease):
    """A key that Client.hold keeps in the store."""

    def __init__(self, nodes: Nodes, key: str, data: bytes, ttl: float, timeout: float, on_lost: OnLost | None) -> None:
        super().__init__(nodes, key, ttl)
        self._data = data
        store = Store(nodes, False, timeout, self._patience)
        try:
            self.revision = store.put(key, data, ttl=ttl, if_revision=0)
        except Conflict:
            with suppress(NotFound):
                if store.get(key).ttl is None:  # so it is not left over from an earlier run
                    raise
            self.revision = store.put(key, data, ttl=ttl)
        self._report_to(on_lost)
        _spawn(self._keep)

    def _keep(self) -> None:
        put_id = None  # of a put in doubt, whose retry must not conflict with the put itself
        pause = self._ttl / 4
        while not self.wait(pause):
            try:
                if not put_id:
                    try:
                        self._renew(self._ttl / 2)
                    except (NotFound, Conflict):
                        put_id = unique_id()
                if put_id and not self._ended.is_set():
                    store = self._store(self._ttl / 2)
                    self.revision = store.put(self.key, self._data, ttl=self._ttl, if_revision=0, request_id=put_id)
                    put_id = None
                    if self._ended.is_set():  # released during the put
                        self._delete()
                pause = self._ttl / 4
            except TRANSIENT as e:
                if pause:
                    log.warning("the held key %s may be missing: %s", self.key, e)
                pause = 0
            except Error as e:
                self._end(e)


class Lock(Lease):
    """A lock that Client.lock has acquired.

    Each contender creates the key NAME.lock.<random>, and the lowest revision holds the lock. The others each watch
    the key before their own. The lease ends three quarters of the TTL after the last successful renewal was sent,
    which leaves the holder a quarter to stop before the key can expire.
    """

    def __init__(self, nodes: Nodes, name: str, ttl: float) -> None:
        if not name:
            raise ValueError("the name of the lock is empty; pass a key such as jobs.nightly")
        super().__init__(nodes, f"{name}.lock.{unique_id()}", ttl)
        self._expires = math.inf
        self._watch: Watch | None = None

    @property
    def held(self) -> bool:
        """Whether this process still holds the lock. Reads the clock, so it is also correct right after a pause."""
        if time.monotonic() >= self._expires:
            self._end(LockLost(f"the lock was not renewed for {self._ttl * 0.75:g} s"))
        return not self._ended.is_set()

    def fence(self) -> Check:
        """Returns an operation that makes a batch fail with Conflict unless this process holds the lock."""
        return Check(self.key, self.revision)

    def release(self) -> None:
        if self.held:  # notices an expiry that the timer has not seen yet
            self._end(None)
        self._delete()

    @classmethod
    def _acquire(
        cls, nodes: Nodes, name: str, data: bytes, ttl: float, timeout: float | None, on_lost: OnLost | None,
    ) -> Lock:
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while True:
            lock = cls(nodes, name, ttl)
            try:
                lock._enter(data, deadline)
                if lock._await_turn(deadline) and lock.held and lock._report_to(on_lost):
                    _spawn(lock._watch_own_key)
                    return lock
                reason: object = lock.error or "another process holds it"
            except (*TRANSIENT, LockLost) as e:  # join the queue again after an outage
                reason = e
            except BaseException:
                lock.release()
                raise
            lock.release()
            if time.monotonic() >= deadline:
                raise TimeoutError(f"the lock {name} was not acquired within {timeout} s: {reason}")

    def _request_time(self, deadline: float) -> float:
        return max(PATIENCE, min(self._ttl / 2, deadline - time.monotonic()))

    def _enter(self, data: bytes, deadline: float) -> None:
        put_id = unique_id()  # retries the same put, because an abandoned key would block the queue until it expires
        while not self.revision:
            try:
                store = self._store(self._request_time(deadline))
                self.revision = store.put(self.key, data, ttl=self._ttl, if_revision=0, request_id=put_id)
            except TRANSIENT:
                if time.monotonic() >= deadline:
                    raise
        self._extend(self._request_time(deadline))  # the put may have waited for a node, so the lease starts here
        _spawn(self._keep)
        _spawn(self._time_out)

    def _extend(self, timeout: float) -> None:
        sent = time.monotonic()  # the store restarts the TTL no earlier than this
        try:
            self._renew(timeout)
        except (NotFound, Conflict) as e:
            raise LockLost("the key of the lock was deleted or has expired") from e
        if self.held:
            self._expires = sent + self._ttl * 0.75

    def _keep(self) -> None:
        while not self.wait(self._expires - self._ttl / 2 - time.monotonic()):
            try:
                self._extend(self._ttl / 2)
            except TRANSIENT:
                continue
            except Error as e:
                self._end(e if isinstance(e, LockLost) else LockLost(f"the lock cannot be renewed: {e}"))
            if watch := self._watch:
                watch.follow_requests()

    def _time_out(self) -> None:
        """Ends the lease in a thread of its own, so that it does not depend on a request returning."""
        while self.held:
            self.wait(self._expires - time.monotonic())

    def _await_turn(self, deadline: float) -> bool:
        """Waits until no earlier contender is left. Returns False at the deadline, or if the key is lost."""
        pattern = subject_form(self.key).rpartition(".")[0] + ".*"
        while self.held:
            try:
                contenders = self._store(self._request_time(deadline)).list(pattern)
            except Unavailable:
                if time.monotonic() >= deadline:
                    raise
                continue
            if all(entry.key != self.key for entry in contenders):
                raise LockLost("the key of the lock was deleted or has expired")
            earlier = [(entry.revision, entry.key) for entry in contenders if entry.revision < self.revision]
            if not earlier:
                return True
            if time.monotonic() >= deadline or not self._await_deletion(*max(earlier), deadline):
                break
        return False

    def _watch_own_key(self) -> None:
        with suppress(Error):  # the next renewal notices instead
            if self._await_deletion(self.revision, self.key, math.inf):
                self._end(LockLost("the key of the lock was deleted"))

    def _await_deletion(self, revision: int, key: str, deadline: float) -> bool:
        """Waits until the key written at a revision is gone. Returns False at the deadline or the end of the lease."""
        watch = self._watch = Watch(self._nodes, subject_form(key), self._patience)
        exists = gone = False

        def apply(update: Update) -> None:
            nonlocal exists, gone
            if update.complete or key in update.changes:
                exists = update.changes.get(key) is not None
            if not exists and update.revision >= revision:  # a node that lags has not seen the key yet
                gone = True
                watch.close()

        timer = threading.Timer(min(deadline - time.monotonic(), threading.TIMEOUT_MAX), watch.close)
        timer.daemon = True
        if deadline < math.inf:
            timer.start()
        try:
            if self.held:
                watch.run(apply, log.debug)
        finally:
            timer.cancel()
        return gone

    def _end(self, error: Error | None) -> None:
        super()._end(error)
        if watch := self._watch:
            watch.close()


def _spawn(target: Callable[..., object], *args: object) -> None:
    threading.Thread(target=target, args=args, name="watchcast-lease", daemon=True).start()
