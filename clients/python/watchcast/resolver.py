"""Keeps a DNS outage from making nodes unreachable whose addresses have not changed."""

from __future__ import annotations

import ipaddress
import math
import re
import socket
import time
from pathlib import Path

from .background import Signal, spawn
from .connection import Address
from .fork import delays_forks

FALLBACK_DELAY = 0.2  # how long a name's last addresses are held back while DNS has not answered
REFRESH = 60.0  # how often a client that is in use looks up the names that it does not connect to
NSSWITCH = Path("/etc/nsswitch.conf")

_SOURCE_AFTER_DNS = re.compile(rb"(?m)^[ \t]*hosts:[^#\n]*\b(dns|resolve)\b[^#\n]*[ \t](?!dns|resolve)\w+[ \t]*(#|$)")
_NO_SUCH_HOST = socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)


class Resolver:
    """Looks up one host, and falls back on its last addresses while DNS is failing or slow.

    An answer always wins, even a late one or "no such host", because the old address may now belong to someone else.
    The exception is a system that reports an outage as "no such host".
    Lookups run in a thread, because getaddrinfo has no timeout.
    """

    def __init__(self, host: str, port: int) -> None:
        self.families: dict[Address, int] = {}  # of the addresses in the last answer
        self._host, self._port, self._is_name = host, port, not _is_address(host)
        self._lookup: Signal | None = None  # fires when the latest has ended, or was left behind in a parent process
        self._started, self._error = -math.inf, ""

    def refresh(self) -> None:
        """Starts a lookup unless there was one recently."""
        if self._is_name and time.monotonic() - self._started > REFRESH:
            self._start()

    def resolve(self, timeout: float) -> dict[Address, int]:
        """Returns at least one address, with its family."""
        if self._is_name:
            lookup = self._start()
            lookup.wait(min(timeout, self._started + FALLBACK_DELAY - time.monotonic()) if self.families else timeout)
        else:
            self._look_up(Signal())
        if families := self.families:
            return families
        raise OSError(self._error or "no response from DNS")

    def _start(self) -> Signal:
        """Returns the lookup in flight, which is a new one if there was none."""
        lookup = self._lookup
        if not lookup or lookup.fired:
            self._started, self._error = time.monotonic(), ""
            self._lookup = lookup = Signal()
            try:
                spawn(self._look_up, lookup)
            except RuntimeError:  # no thread can be started, as during the interpreter's exit
                self._look_up(lookup)
        return lookup

    def _look_up(self, done: Signal) -> None:
        try:
            with delays_forks():
                found = socket.getaddrinfo(self._host, self._port, 0, socket.SOCK_STREAM)
            self.families = {entry[4]: entry[0] for entry in found}
        except (OSError, UnicodeError) as e:
            self._error = str(e)
            if isinstance(e, socket.gaierror) and e.errno in _NO_SUCH_HOST and not _hides_outages():
                self.families = {}
        finally:
            done.fire()


def _hides_outages() -> bool:
    """glibc reports the result of its last source of names, which on RHEL is not DNS."""
    try:
        return bool(_SOURCE_AFTER_DNS.search(NSSWITCH.read_bytes()))
    except OSError:
        return False


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
