"""An HTTP connection that belongs to one process."""

from __future__ import annotations

import io
import math
import os
import select
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPConnection, HTTPResponse
from typing import Any, cast
from urllib.parse import urlsplit

from .background import Cancelled

Address = tuple[Any, ...]  # as getaddrinfo returns it

MAX_LINGER = 1.0
BUFFER_SIZE = 64 << 10


class Connection(io.RawIOBase):
    """Stands between http.client and a socket, and checks the process ID before each read and write.

    A check before a blocking read would not be enough: a greenlet that is waiting in one survives a fork, and would
    take data that is meant for the parent. So the socket is non-blocking, and the waiting happens here.
    """

    _socket: socket.socket | None = None

    def __init__(self, url: str, address: Address, connected: socket.socket, max_silence: float) -> None:
        self.url, self.address, self.max_silence, self.deadline = url, address, max_silence, math.inf
        self.interrupted = False
        self.unread = b""  # the next reads return this first
        self._pid, self._to = os.getpid(), urlsplit(url)
        self._socket = connected
        connected.setblocking(False)
        self.last_received = -math.inf  # the host of a frozen node still accepts connections
        self.is_stream = False
        self.thawed = False  # a read of the stream should have timed out, so its data may be as old
        self.linger = MAX_LINGER  # how long reads may then wait in total
        self._linger_left = math.inf
        self.listen()

    @property
    def silence(self) -> float:
        """How long the reader has waited for data. Only the wall clock counts a suspension of the host."""
        monotonic, wall = self._listening_since
        return max(time.monotonic() - monotonic, time.time() - wall)

    def listen(self) -> None:
        self._listening_since = time.monotonic(), time.time()

    def start_tls(self, tls: ssl.SSLContext) -> None:
        assert self._socket
        self._socket.settimeout(self.max_silence)
        self._socket = tls.wrap_socket(self._socket, server_hostname=self._to.hostname)
        self._socket.setblocking(False)

    def request(self, method: str, path: str, headers: dict[str, str], body: bytes | None = None) -> HTTPResponse:
        return self.send(method, path, headers, body).getresponse()

    def send(self, method: str, path: str, headers: dict[str, str], body: bytes | None = None) -> HTTPConnection:
        http = HTTPConnection(self._to.netloc)
        http.sock = self
        # A node rejects a body that is too large without reading it, so a response may be waiting after a failed send.
        with suppress(ConnectionError, ssl.SSLError):
            http.request(method, self._to.path + path, body, headers)
        return http

    def response(self) -> HTTPResponse:
        """Resumes a request that was only sent, or was interrupted while it waited for the response."""
        response = HTTPResponse(cast(socket.socket, self))
        response.begin()
        return response

    @contextmanager
    def without_waiting(self) -> Iterator[None]:
        """Makes a read or write raise TimeoutError if it would have to wait."""
        deadline, self.deadline = self.deadline, 0
        try:
            yield
        finally:
            self.deadline = deadline

    def fileno(self) -> int:
        assert self._socket
        return self._socket.fileno()

    def reusable(self) -> bool:
        """Reports whether an idle connection is this process's, and the node has not closed it."""
        return self._pid == os.getpid() and not self._ready(False, 0)

    def interrupt(self) -> None:
        """Makes a read in another thread fail."""
        self.interrupted = True
        if (connected := self._socket) and self._pid == os.getpid():
            with suppress(OSError):  # already closed
                socket.socket.shutdown(connected, socket.SHUT_RDWR)  # leaves the reader's TLS state alone

    def disconnect(self) -> None:
        if self._socket:
            self._socket.close()

    __del__ = disconnect

    # The rest is what http.client needs of a socket and its file.

    def close(self) -> None:
        """Does nothing, because http.client calls it both for the socket and for each response."""

    def makefile(self, mode: str) -> io.BufferedReader:
        return io.BufferedReader(self, BUFFER_SIZE)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if size := min(len(self.unread), len(buffer)):
            buffer[:size], self.unread = self.unread[:size], self.unread[size:]
            return size
        size = self._transfer(lambda connected: connected.recv_into(buffer), False)
        if self.is_stream and self.silence > self.max_silence:
            self.thawed, self._linger_left = True, self.linger
        self.last_received = time.monotonic()
        self.listen()
        return size

    def sendall(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            sent = self._transfer(lambda connected: connected.send(rest), True)
            if not sent:  # gevent's TLS sockets return 0 instead of raising
                self._wait(True)
            rest = rest[sent:]

    def _transfer(self, call: Callable[[socket.socket], int], write: bool) -> int:
        while self._socket and self._pid == os.getpid():
            try:
                return call(self._socket)
            except BlockingIOError:
                self._wait(write)
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as e:
                self._wait(isinstance(e, ssl.SSLWantWriteError))
        raise Cancelled

    def _wait(self, write: bool) -> None:
        started = time.monotonic()
        if not self._ready(write, max(0, min(self.max_silence, self._linger_left, self.deadline - started))):
            raise TimeoutError("timed out")
        self._linger_left -= time.monotonic() - started

    def _ready(self, write: bool, timeout: float) -> bool:
        assert self._socket
        if hasattr(select, "poll"):  # select.select fails for file descriptors above 1023
            poll = select.poll()
            poll.register(self._socket, select.POLLOUT if write else select.POLLIN)
            return bool(poll.poll(1000 * timeout))
        return any(select.select([] if write else [self._socket], [self._socket] if write else [], [], timeout))


def read_body(response: HTTPResponse) -> Iterator[bytes]:
    """Yields as much of a body as has arrived. read1 would stop at the end of a chunk, which is often one change."""
    if not response.chunked:
        yield from iter(lambda: response.read1(BUFFER_SIZE), b"")
        return
    data, left = b"", 0  # of the chunk
    while more := response.fp.read1(BUFFER_SIZE):
        data += more
        parts, at = [data[:left]], left
        while (end := data.find(b"\n", at + 2)) >= 0:  # after the line break that ends the previous chunk
            if (size := int(data[at:end].partition(b";")[0], 16)) <= 0:
                yield b"".join(parts)
                return
            at = end + 1 + size
            parts.append(data[end + 1:at])
        data, left = data[at:], max(0, at - len(data))
        yield b"".join(parts)
