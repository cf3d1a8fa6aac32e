"""Client for Watchcast, over its HTTP API.

    from watchcast import Client

    client = Client("http://localhost:8080")
    for event in client.watch("app.>"):
        print(event.op, event.key, event.value)

Times are in seconds. Every class may be used from several threads. AsyncClient has the same calls for asyncio.
"""

from .aio import AsyncClient, AsyncHold, AsyncLock, AsyncMirror, AsyncWatch
from .client import Client
from .encoding import subject_form
from .errors import (
    BadRequest, Conflict, Error, Forbidden, Gone, LockHeld, LockLost, NotFound, QuotaExceeded, Rejected, TooLarge,
    Unauthorized, Unavailable, UnknownOutcome,
)
from .layers import MergedState
from .lease import Hold, Lock
from .mirror import Mirror
from .store import Check, Delete, Entry, Listing, Operation, Put, Renew, Unchanged, Version
from .watch import Event, Watch

__all__ = [
    "AsyncClient", "AsyncHold", "AsyncLock", "AsyncMirror", "AsyncWatch", "BadRequest", "Check", "Client", "Conflict",
    "Delete", "Entry", "Error", "Event", "Forbidden", "Gone", "Hold", "Listing", "Lock", "LockHeld", "LockLost",
    "MergedState", "Mirror", "NotFound", "Operation", "Put", "QuotaExceeded", "Rejected", "Renew", "TooLarge",
    "Unauthorized", "Unavailable", "Unchanged", "UnknownOutcome", "Version", "Watch", "subject_form",
]
