"""The CAs that a client trusts."""

from __future__ import annotations

import os
import ssl
import threading

_loading: dict[int, threading.Lock] = {}  # by process ID, because an inherited lock may be held forever


class Trust:
    """Provides the application's TLS context, or else one with the system's CAs, which take 30 ms and 1 MB to load."""

    def __init__(self, custom: ssl.SSLContext | None) -> None:
        self._custom = custom
        self._default: ssl.SSLContext | None = None

    def context(self) -> ssl.SSLContext:
        if self._custom:
            return self._custom
        with _loading.setdefault(os.getpid(), threading.Lock()):  # or each connection of a burst would load them
            context = self._default = self._default or ssl._create_default_https_context()
        return context

    def reload(self) -> None:
        """Makes the next connection load the system's CAs again, because a missing one may have been installed."""
        self._default = None
