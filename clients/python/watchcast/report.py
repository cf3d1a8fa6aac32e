"""Reports which state a mirror has applied, for watchcast rollout. docs/reference/protocol.md defines the format."""

from __future__ import annotations

import atexit
import functools
import json
import math
import os
import re
import secrets
import socket
import sys
import threading
import time
import zlib
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from .background import Backoff, ProblemLog, Signal, jitter, spawn
from .encoding import subject_form
from .errors import Error
from .layers import Stored
from .nodes import Limits, Nodes, Patience
from .store import Renew, Store

TTL = 30.0
MIN_INTERVAL = 1.0  # between writes, so that a burst of changes costs few; see TestReportsAreBounded
RENEW_INTERVAL = 10.0
CLOSE_TIMEOUT = 2.0
MAX_NAME, MAX_REASON = 63, 300  # characters
NO_DIGEST = "0-ffffffff"  # matches no set of keys, because the sum of no keys is 0
PROCESS_ID = secrets.token_hex(8)  # containers can share both a host name and a PID

_running: set[Reporter] = set()


def checksum(change: dict[str, Any]) -> int:
    """Identifies a write."""
    return zlib.crc32(f"{change['key']} {change['revision']} {change.get('time', '')}".encode())


class Digest:
    """Identifies a state by the number of keys in each layer, and the sum of their checksums."""

    def __init__(self, layers: int, values: Iterable[Stored] = ()) -> None:
        self._counts, self._sums = [0] * layers, [0] * layers
        for stored in values:
            self.add(stored)

    def add(self, stored: Stored, sign: int = 1) -> None:
        self._counts[stored.layer] += sign
        self._sums[stored.layer] += sign * stored.checksum

    def __str__(self) -> str:
        return " ".join([f"{count}-{total % 2**32:08x}" for count, total in zip(self._counts, self._sums)])


def check_prefix(prefix: str, match: str) -> None:
    tokens, pattern = subject_form(prefix).split("."), match.split(".")
    if {"", "*", ">"} & set(prefix.split(".")):
        raise ValueError(f"the report prefix is {prefix!r}; pass a key without wildcards, such as status.web")
    covers = all(wanted in (token, "*", ">") for wanted, token in zip(pattern, tokens))
    if covers and (len(pattern) > len(tokens) or pattern[-1] == ">"):
        raise ValueError(f"{match} matches the reports under {prefix}, so each would cause another; use another prefix")


class Reporter:
    """Keeps the newest report in a key with a TTL, from a thread of its own, until a signal fires."""

    def __init__(self, nodes: Nodes, prefix: str, name: str, patterns: list[str], stop: Signal) -> None:
        self._nodes, self._patterns, self._stop = nodes, patterns, stop
        self._name = (name or socket.gethostname())[:MAX_NAME]
        self._key = f"{prefix}.{re.sub('[^A-Za-z0-9_-]', '-', self._name)}.{os.getpid()}-{secrets.token_hex(2)}"
        self._newest: dict[str, object] = {}
        self._renew_at, self._outdated_at = 0.0, math.inf  # from the latter on, the newest report matches no keys
        self._crash = ""  # why the process is exiting, if that is an error
        self._started = time.monotonic()
        self._news, self._done = threading.Event(), threading.Event()
        _running.add(self)
        if util := sys.modules.get("multiprocessing.util"):  # its workers exit without calling atexit's functions
            _finalize_worker(util, os.getpid())
        spawn(self._run)

    def send(self, digest: str, revision: int, rejection: str | None) -> None:
        digests = dict(zip(self._patterns, digest.split()))
        report = {"name": self._name, "state": "ok", "revision": revision, "digests": digests}
        if rejection is not None:
            report |= {"state": "failing", "reason": rejection[:MAX_REASON]}
        self._newest = report
        self._outdated_at = math.inf  # last, so that an outdated report never becomes valid again
        self._news.set()

    def applying(self, adds_keys: bool) -> None:
        """Announces a call of apply, during which the store may return to the reported state.

        Unless another report follows, this one stops matching: after a second if deleting the new keys would be enough,
        and otherwise at its renewal, which would vouch for it after a restore.
        """
        if adds_keys and self._newest:
            self._outdated_at = time.monotonic() + MIN_INTERVAL
            self._news.set()
        elif self._newest.get("state") == "ok":
            self._outdated_at = self._renew_at

    def join(self, timeout: float) -> None:
        """Waits until the report is withdrawn, after the signal has fired."""
        self._done.wait(timeout)

    def _run(self) -> None:
        try:
            with self._stop.calls(self._news.set):
                self._news.wait()
                self._keep()
        finally:
            if self._newest and not self._stop.inherited:
                with suppress(Error):
                    self._withdraw(Store(self._nodes, False, Limits(CLOSE_TIMEOUT, ordered=False)))
            _running.discard(self)
            self._done.set()

    def _keep(self) -> None:
        backoff = Backoff(MIN_INTERVAL)
        limits = Limits(RENEW_INTERVAL, signal=self._stop, backoff=backoff, patience=Patience(), ordered=False)
        store = Store(self._nodes, False, limits)
        log = ProblemLog(f"cannot write the report {self._key}", f"the report {self._key} is being written again")
        written: dict[str, object] = {}
        revision = 0
        while True:
            self._news.clear()
            self._stop.check()
            now, outdated_at, report = time.monotonic(), self._outdated_at, self._newest
            if now >= outdated_at:
                report, outdated_at = report | {"digests": dict.fromkeys(self._patterns, NO_DIGEST)}, math.inf
            if report == written and now < self._renew_at:
                self._news.wait(min(self._renew_at, outdated_at) - now)
                continue
            self._renew_at = now + RENEW_INTERVAL - jitter(2)
            try:
                if report != written or not self._renew(store, revision):
                    written = {}
                    revision, written = store.put(self._key, self._encode(report), ttl=TTL), report
            except Error as e:
                log.fail(e, "failed")
                backoff.fail()
                self._stop.wait(backoff.remaining)
                continue
            log.recover()
            backoff.reset()
            self._stop.wait(MIN_INTERVAL)

    def _withdraw(self, store: Store) -> None:
        """Deletes the report. After a crash it remains until it expires, so that a rollout sees a lost consumer."""
        if self._crash:
            last = self._newest | {"state": "failing", "reason": self._crash[:MAX_REASON], "exited": True}
            store.put(self._key, self._encode(last), ttl=TTL)
        else:
            store.delete(self._key)

    def _encode(self, report: dict[str, object]) -> bytes:
        uptime = {"uptime_ms": max(1, int(1000 * (time.monotonic() - self._started)))}
        process = {"process": f"{PROCESS_ID}-{os.getpid()}"}  # forked workers inherit PROCESS_ID
        return json.dumps(report | uptime | process, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")

    def _renew(self, store: Store, revision: int) -> bool:
        """Returns False if the key has expired, or a restore has replaced it with an older report."""
        with suppress(Error):
            store.batch([Renew(self._key, TTL, revision)])
            return True
        return False


def _withdraw_reports(uncaught: BaseException | None) -> None:
    own = [reporter for reporter in list(_running) if not reporter._stop.inherited]
    for reporter in own:
        reporter._crash = f"exited with {uncaught!r}" if isinstance(uncaught, Exception) else ""
        reporter._stop.fire()
    deadline = time.monotonic() + CLOSE_TIMEOUT
    for reporter in own:
        reporter.join(deadline - time.monotonic())


@atexit.register
def _exit_process() -> None:
    _withdraw_reports(None if hasattr(sys, "ps1") else getattr(sys, "last_value", None))  # a console survives errors


@functools.cache
def _finalize_worker(util: Any, pid: int) -> None:
    """Is cached, so that it runs once in each process."""
    if util.process.parent_process():
        util.Finalize(None, _exit_worker, exitpriority=0)


def _exit_worker() -> None:
    """Runs when a worker's function has ended, but before the worker waits for its threads, which may use mirrors."""
    _, error, traceback = sys.exc_info()
    if not traceback or traceback.tb_frame.f_globals.get("__name__") != "multiprocessing.process":
        error = None  # the parent was handling it at the fork

    def finish() -> None:
        while thread := _unfinished_thread():
            thread.join()
        _withdraw_reports(error)

    if _unfinished_thread():
        threading.Thread(target=finish, name="watchcast", daemon=False).start()
    else:
        finish()


def _unfinished_thread() -> threading.Thread | None:
    """Returns another thread that keeps the process alive."""
    own = threading.main_thread(), threading.current_thread()
    return next((t for t in threading.enumerate() if t.is_alive() and not t.daemon and t not in own), None)
