"""The file with the last state that the application accepted. Go and JavaScript use the same format."""

from __future__ import annotations

import atexit
import base64
import json
import os
import re
import secrets
import stat
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple, Union
from urllib.parse import unquote

from .background import ProblemLog, Signal, log, spawn
from .encoding import key_of, parse_time, subject_form, value_fields

FORMAT = 1
MAX_BYTES = 256 << 20
SAVE_PAUSE, RETRY_PAUSE = 1.0, 5.0  # after a write, so that a burst of changes costs one; after a failed write
SAVE_TIMEOUT = 2.0  # how long opening, closing and exiting wait for a write
ABANDONED = 60.0  # the age at which a temporary file must be that of a killed process
CLUSTER_LENGTH = 8  # HTTP shows only the start of a cluster's ID

# Non-ASCII whitespace, which is all that a pattern can spell in two ways.
_ESCAPED_SPACE = re.compile("%C2%A0|%E1%9A%80|%E2%80%(?:8[0-9A]|A[89F])|%E2%81%9F|%E3%80%80|%EF%BB%BF")

Path = Union[str, "os.PathLike[str]"]

_open: set[Cache] = set()


class Stored(NamedTuple):
    data: bytes
    revision: int
    checksum: int = 0  # of the write, for reports; the file lacks it


@dataclass(frozen=True)
class Snapshot:
    """A state of the keys, and where it came from."""

    values: dict[str, Stored]
    revision: int = 0
    cluster: str = ""
    digest: str = ""
    """Empty if the state came from the file."""
    confirmed: float = 0
    """When a node with a quorum sent the complete state that this one descends from, or 0."""
    saved: float = 0

    def __str__(self) -> str:
        return f"the keys of revision {self.revision}, saved {_age(time.time() - self.saved)} ago"


def resolve(path: Path) -> str:
    """Returns a path that stays valid if the application changes its directory."""
    if not isinstance(path, (str, os.PathLike)):
        raise TypeError(f"the cache is {path!r}; pass the path of a file")
    if not os.fspath(path) or "\0" in os.fsdecode(path):
        raise ValueError(f"the cache is {path!r}; pass the path of a file")
    return os.path.abspath(os.fsdecode(path))


class Cache:
    """Loads the file, and saves the newest state from a thread of its own. Several processes may share the path."""

    def __init__(self, path: str, match: str) -> None:
        self._path, self._pattern = path, _canonical(match)
        self._changed, self._closed = threading.Condition(), Signal()
        self._newest: Snapshot | None = None
        self._saves = 0  # numbers the states
        self._tried = self._awaited = 0  # the last of them that was written or failed to be; the one that flush needs
        self._swept = False
        self._written = 0  # the revision that this process last saved
        _open.add(self)
        spawn(self._run)

    def load(self) -> Snapshot | None:
        """Returns the saved state, or None if the file is missing or unusable."""
        try:
            fields, _ = self._read()
            return _snapshot(fields, self._pattern)
        except FileNotFoundError:
            pass
        except (OSError, ValueError) as e:
            log.warning("ignoring the cache file %s: %s", self._path, _reason(e))
        return None

    def save(self, state: Snapshot) -> None:
        with self._changed:
            self._newest, self._saves = state, self._saves + 1
            self._changed.notify_all()

    def flush(self) -> None:
        """Waits briefly until the newest state is written, or has failed to be."""
        if not self._closed.inherited:
            with self._changed:
                awaited = self._awaited = self._saves
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._tried >= awaited, SAVE_TIMEOUT)

    def close(self) -> None:
        """Ends the thread once it has written the newest state."""
        if not self._closed.inherited:
            with self._changed:
                self._closed.fire()
                self._changed.notify_all()

    def _run(self) -> None:
        problems = ProblemLog(f"cannot write the cache file {self._path}", f"{self._path} is being written again")
        failed = closed = False
        while not closed:
            with self._changed:
                self._changed.wait_for(
                    lambda: self._saves > self._tried or self._closed.fired, RETRY_PAUSE if failed else None,
                )
                state, number, closed = self._newest, self._saves, self._closed.fired
            if self._closed.inherited:
                return
            if state and (failed or number > self._tried):
                try:
                    self._write(state)
                    problems.recover()
                    failed = False
                except (OSError, ValueError) as e:
                    problems.fail(_reason(e), "failed")
                    failed = True
            with self._changed:
                self._tried = number
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._awaited > self._tried or self._closed.fired, SAVE_PAUSE)
        _open.discard(self)

    def _read(self) -> tuple[dict[str, Any], float]:
        """Returns the file's fields, of which the keys are not checked yet, and when it was modified."""
        info = os.stat(self._path)  # opening a named pipe would block
        _check(info.st_mode, info.st_size)
        with open(self._path, "rb") as file:
            try:
                fields = json.loads(file.read(MAX_BYTES).decode("utf-8-sig"))
            except (ValueError, RecursionError):
                raise ValueError("it is corrupt: it is not JSON") from None
        if not isinstance(fields, dict) or type(fields.get("format")) is not int:
            raise ValueError("it is corrupt: it has no format")
        if fields["format"] != FORMAT:
            raise ValueError(f"it has format {fields['format']}, and this version reads format {FORMAT}")
        pattern, cluster = fields.get("pattern"), fields.get("cluster", "")
        if not (isinstance(pattern, str) and isinstance(cluster, str) and _is_revision(fields.get("revision"))):
            raise ValueError("it is corrupt: its pattern, cluster or revision is invalid")
        if _canonical(pattern) != self._pattern:
            raise ValueError(f"it is for the pattern {pattern[:100]!r}, not {self._pattern!r}")
        return fields | {"cluster": cluster[:CLUSTER_LENGTH]}, info.st_mtime

    def _write(self, state: Snapshot) -> None:
        data, path = memoryview(_encode(self._pattern, state)), os.path.realpath(self._path)
        mode: int = stat.S_IFREG
        with suppress(FileNotFoundError):
            mode = os.stat(path).st_mode
        _check(mode, len(data))
        directory, name = os.path.split(path)
        temporary = os.path.join(directory, f".{name}.{secrets.token_hex(8)}.tmp")
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0), 0o600)
        try:
            try:
                while data:  # without a buffer, which a forked child would flush a second time
                    data = data[os.write(descriptor, data):]
                os.fsync(descriptor)
            finally:
                os.close(descriptor)
            if not self._is_overtaken(state):  # as late as possible, because there is no lock
                os.replace(temporary, path)
                self._written = state.revision
        finally:
            with suppress(OSError):
                os.remove(temporary)
        if not self._swept:
            self._swept = True
            _sweep(directory, name)

    def _is_overtaken(self, state: Snapshot) -> bool:
        """Reports whether the file holds the same state, or one that may be later.

        A leader's state replaces whatever was saved before it arrived, because a cluster can lose its later revisions.
        """
        if state.revision < self._written:  # this process has seen that happen
            return False
        try:
            fields, modified = self._read()
        except (OSError, ValueError):
            return False
        if fields["cluster"] != state.cluster:
            return not state.confirmed
        superseded = state.confirmed and not state.confirmed <= modified <= time.time()
        return fields["revision"] >= state.revision and not superseded


@atexit.register
def _flush_all() -> None:
    for cache in list(_open):
        cache.flush()


def _encode(pattern: str, state: Snapshot) -> bytes:
    keys = [
        {"key": subject_form(key), **value_fields(stored.data), "revision": stored.revision}
        for key, stored in sorted(state.values.items(), key=lambda item: item[0].encode(errors="surrogateescape"))
    ]
    fields = {
        "format": FORMAT, "pattern": pattern, "cluster": state.cluster, "revision": state.revision,
        "saved": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), "keys": keys,
    }
    return json.dumps(fields, ensure_ascii=False, separators=(",", ":")).encode() + b"\n"


def _snapshot(fields: dict[str, Any], pattern: str) -> Snapshot:
    tokens = [{"*": "[^.]+", ">": ".+"}.get(token, re.escape(token)) for token in pattern.split(".")]
    matches = re.compile(r"\.".join(tokens)).fullmatch
    try:
        lines, saved = fields["keys"], parse_time(fields["saved"])
        values = {key_of(line): _stored(line) for line in lines if matches(_canonical(line["key"]))}
        if saved and isinstance(lines, list) and len(values) == len(lines):
            return Snapshot(values, fields["revision"], fields["cluster"], saved=saved.timestamp())
    except (ValueError, KeyError, TypeError, AttributeError):
        pass
    raise ValueError("it is corrupt: its keys or its time are invalid")


def _stored(line: dict[str, Any]) -> Stored:
    if ("value" in line) == ("base64" in line) or not _is_revision(line["revision"]):
        raise ValueError
    data = line["value"].encode() if "value" in line else base64.b64decode(line["base64"], validate=True)
    return Stored(data, line["revision"])


def _is_revision(number: object) -> bool:
    return type(number) is int and 0 <= number < 2**64


def _canonical(pattern: str) -> str:
    return _ESCAPED_SPACE.sub(lambda m: unquote(m[0]), pattern)


def _check(mode: int, size: int) -> None:
    if not stat.S_ISREG(mode):
        raise ValueError("it is not a regular file")
    if size > MAX_BYTES:
        raise ValueError(f"it is larger than {MAX_BYTES >> 20} MiB")


def _sweep(directory: str, name: str) -> None:
    """Removes the temporary files of processes that were killed while they wrote."""
    with suppress(OSError):
        for other in os.listdir(directory):
            if re.fullmatch(rf"\.{re.escape(name)}\.[0-9a-f]{{16}}\.tmp", other):
                with suppress(OSError):
                    if time.time() - os.lstat(path := os.path.join(directory, other)).st_mtime > ABANDONED:
                        os.remove(path)


def _reason(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error)


def _age(seconds: float) -> str:
    for unit, length in ("days", 86400), ("hours", 3600), ("minutes", 60), ("seconds", 1):
        if seconds >= 2 * length:
            return f"{int(seconds // length)} {unit}"
    return "a moment"
