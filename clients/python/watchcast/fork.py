"""Keeps a fork from copying a lock that one of this package's threads holds, which the child could never acquire."""

from __future__ import annotations

import codecs
import importlib
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager

MAX_DELAY = 0.25  # of a fork; a call that takes longer is waiting for the network, and holds no lock

# An import holds a lock. The standard library would import these on first use, for host names and for tracebacks.
codecs.lookup("idna")
importlib.import_module("ast")

_calls: dict[object, int] = {}  # with the process ID, because a fork in C skips the hooks
_forking_until = 0.0


@contextmanager
def delays_forks() -> Iterator[None]:
    """Surrounds calls into the resolver and OpenSSL, which take their own locks while other threads run."""
    call = object()
    try:
        _calls[call] = os.getpid()
        while time.monotonic() < _forking_until:
            del _calls[call]
            time.sleep(0.001)
            _calls[call] = os.getpid()
        yield
    finally:
        _calls.pop(call, None)


def _before() -> None:
    global _forking_until
    deadline = time.monotonic() + MAX_DELAY
    _forking_until = deadline + MAX_DELAY
    while os.getpid() in list(_calls.values()) and time.monotonic() < deadline:
        time.sleep(0.001)


def _after() -> None:
    global _forking_until
    _forking_until = 0.0


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before, after_in_parent=_after, after_in_child=_after)
