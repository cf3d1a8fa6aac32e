"""Client for Watchcast, over its HTTP API.

    from watchcast import Client, Put

    client = Client("http://localhost:8080", typed=True)
    settings = client.mirror("app.>")
    with client.lock("jobs.report") as lock:
        client.batch([Put("report.port", settings["app.port"]), lock.fence()])

Times are in seconds. Every class may be used from several threads.
"""

from .client import Client
from .errors import (
    BadRequest, Conflict, Error, Forbidden, Gone, LockLost, NotFound, QuotaExceeded, TooLarge, Unauthorized,
    Unavailable, UnknownOutcome,
)
from .lease import Hold, Lock
from .mirror import Mirror
from .store import Check, Delete, Entry, Listing, Operation, Put, Renew, Version

__all__ = [
    "BadRequest", "Check", "Client", "Conflict", "Delete", "Entry", "Error", "Forbidden", "Gone", "Hold", "Listing",
    "Lock", "LockLost", "Mirror", "NotFound", "Operation", "Put", "QuotaExceeded", "Renew", "TooLarge", "Unauthorized",
    "Unavailable", "UnknownOutcome", "Version",
]
