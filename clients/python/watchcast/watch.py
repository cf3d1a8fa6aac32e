"""The stream of changes that mirrors and locks follow."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from http.client import HTTPException
from urllib.parse import urlencode, urlsplit

from .encoding import bytes_of, key_of
from .errors import Error, from_response
from .nodes import Nodes, jitter

SILENCE = 20.0  # how long a stream may be silent, unless the node specifies another time
FIRST_PAUSE, LONGEST_PAUSE = 0.1, 5.0  # between attempts to connect


@dataclass
class Update:
    """Leads from one state of the store to a later one."""

    complete: bool
    """The changes are the whole state, and replace what came before."""
    changes: dict[str, bytes | None] = field(default_factory=dict)
    """The new values, with None for a deleted key."""
    revision: int = 0
    cluster: str = ""
    stale: str = ""
    """Why the node itself may be out of date."""


class Watch:
    """Follows the keys that match a pattern, and resumes at the next node when one fails."""

    def __init__(self, nodes: Nodes, match: str, patience: float = 5.0) -> None:
        self._nodes, self._patience = nodes, patience
        self._path = "/v1/watch?" + urlencode({"match": match, "initial": "true"})
        self._position = ""  # id of the last event; without one the node sends all values
        self._failures = 0  # since the watch was last current
        self._url = ""
        self._socket: socket.socket | None = None
        self._closed = threading.Event()

    def run(self, apply: Callable[[Update], None], warn: Callable[[str], None], established: bool = False) -> None:
        """Calls apply for each update until the watch is closed, and warn whenever updates may be missing.

        apply may raise ConnectionError to reject an update and try another node. If a node rejects the watch before
        it is established by a first update, run raises that error. After that it keeps trying.
        """
        while not self._closed.is_set():
            url = self._url = self._nodes.current
            try:
                with closing(self._stream(url)) as lines:
                    for update in self._updates(lines, warn):
                        apply(update)
                        established = True
                        self._position = f"{update.revision}-{update.cluster}"
                        if not update.stale:
                            self._failures = 0
                        elif len(self._nodes.urls) > 1:
                            raise ConnectionError(update.stale)
                reason = f"{url}: the node closed the watch"
            except Error as e:
                if not established and 400 <= e.status < 500 and e.status != 429:
                    raise
                reason = str(e)
            except (OSError, ValueError, HTTPException) as e:
                reason = f"{url}: {str(e) or type(e).__name__}"
            if self._closed.is_set():
                return
            self._nodes.leave(url)
            warn(reason)
            self._closed.wait(jitter(min(FIRST_PAUSE * 2**self._failures, LONGEST_PAUSE)))
            self._failures = min(self._failures + 1, 10)

    def follow_requests(self) -> None:
        """Leaves a node that requests have left, which is quicker than waiting for the stream to fall silent."""
        if self._url != self._nodes.current:
            self._disconnect()

    def close(self) -> None:
        self._closed.set()
        self._disconnect()

    def _disconnect(self) -> None:
        if connected := self._socket:
            with suppress(OSError):  # already closed
                socket.socket.shutdown(connected, socket.SHUT_RDWR)  # wakes the reader, and leaves its TLS state alone

    def _stream(self, url: str) -> Generator[bytes, None, None]:
        """Yields the lines of one response."""
        with closing(self._nodes.connect(url, min(self._patience * 2**self._failures, SILENCE))) as connection:
            self._socket = connected = connection.sock
            if self._closed.is_set():  # too early for close to see the socket
                return
            headers = self._nodes.headers | ({"Last-Event-ID": self._position} if self._position else {})
            connection.request("GET", urlsplit(url).path + self._path, headers=headers)
            with connection.getresponse() as response:
                if response.status != 200:
                    raise from_response(url, response.status, response.read(4096))
                connected.settimeout(float(response.headers.get("Watch-Silence", SILENCE)))
                yield from response

    def _updates(self, lines: Iterable[bytes], warn: Callable[[str], None]) -> Iterator[Update]:
        """Collects events up to each id, which a node sends only when a revision is complete."""
        update = Update(complete=not self._position)
        for event in _events(lines):
            name = event.get("event")
            if name == "lost":
                self._position = ""
                raise ConnectionError("changes were lost because this client was too slow")
            if name == "reset":
                self._position, update = "", Update(complete=True, stale=update.stale)
                warn("the state was replaced, and the new one is not complete yet")
            elif name == "stale":
                update.stale = json.loads(event["data"])["error"]
            elif name == "fresh":
                update.stale = ""
            elif name is None and "data" in event:
                change = json.loads(event["data"])
                update.changes[key_of(change)] = bytes_of(change)
            if "id" in event:
                revision, _, update.cluster = event["id"].partition("-")
                update.revision = int(revision)
                yield update
                update = Update(complete=False, stale=update.stale)


def _events(lines: Iterable[bytes]) -> Iterator[dict[str, str]]:
    """Yields the fields of each server-sent event."""
    event: dict[str, str] = {}
    for line in lines:
        if line == b"\n":
            yield event
            event = {}
        else:
            name, _, text = line.decode().rstrip("\n").partition(": ")
            event[name] = text
