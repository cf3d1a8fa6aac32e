"""An exception for each outcome. A failed write has changed nothing, except after UnknownOutcome."""

from __future__ import annotations

import json


class Error(Exception):
    """Base class of all failures."""

    status = 0
    """The HTTP status, or 0 if no response caused the error."""


class BadRequest(Error):
    """A key, pattern or operation is malformed."""


class Unauthorized(Error):
    """The node does not accept the token or password."""


class Forbidden(Error):
    """The user lacks a permission."""


class NotFound(Error):
    """The key does not exist."""


class Conflict(Error):
    """A key is not at the required revision."""


class Gone(Error):
    """History is off, or does not reach back that far."""


class TooLarge(Error):
    """A key, value or batch exceeds its limit."""


class QuotaExceeded(Error):
    """The store is full."""


class Unavailable(Error, TimeoutError):
    """No node served the request in time."""


class UnknownOutcome(Error):
    """No node confirmed the write in time, but it may have been applied, or still be."""


class LockLost(Error):
    """The lock was not renewed in time, or its key was deleted."""


class LockHeld(TimeoutError):
    """Another process still held the lock at the timeout. It is not an Error, because nothing has failed."""


TRANSIENT = (Unavailable, UnknownOutcome)

_BY_STATUS: dict[int, type[Error]] = {
    400: BadRequest, 401: Unauthorized, 403: Forbidden, 409: Conflict, 410: Gone, 412: Conflict,
    413: TooLarge, 414: TooLarge, 431: TooLarge, 507: QuotaExceeded,
    429: Unavailable, 503: Unavailable, 502: UnknownOutcome, 504: UnknownOutcome,
}


def from_response(url: str, status: int, body: bytes) -> Error:
    """Returns the error for a response from a node, or from a proxy in front of it."""
    kind = _BY_STATUS.get(status, Error)
    try:
        text = json.loads(body)["error"]
        if status == 404:  # a proxy's 404 says nothing about the key
            kind = NotFound
    except (ValueError, KeyError, TypeError):
        text = body[:1000].decode(errors="replace").strip()
    error = kind(f"{url}: {status} {text}")
    error.status = status
    return error


def describe(url: str, error: Exception) -> str:
    """Explains a failed attempt at a node."""
    return str(error) if isinstance(error, Error) else f"{url}: {str(error) or type(error).__name__}"
