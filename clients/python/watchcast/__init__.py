"""Client for Watchcast, over its HTTP API.

    from watchcast import Client

    client = Client("http://localhost:8080", typed=True)
    settings = client.mirror("app.>")
    with client.lock("jobs.report") as lock:
        client.put("report", settings["app.port"])

Times are in seconds. Every class may be used from several threads.
"""

from .client import Client
from .errors import (
    BadRequest, Conflict, Error, Forbidden, LockLost, NotFound, QuotaExceeded, TooLarge, Unauthorized, Unavailable,
    UnknownOutcome,
)
from .lease import Hold, Lock
from .mirror import Mirror
from .store import Check, Delete, Entry, Listing, Operation, Put, Renew

__all__ = [
    "BadRequest", "Check", "Client", "Conflict", "Delete", "Entry", "Error", "Forbidden", "Hold", "Listing", "Lock",
    "LockLost", "Mirror", "NotFound", "Operation", "Put", "QuotaExceeded", "Renew", "TooLarge", "Unauthorized",
    "Unavailable", "UnknownOutcome",
]
