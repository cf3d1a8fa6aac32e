"""A client's credentials. No error may quote them, not even in its cause or its repr."""

from __future__ import annotations

import base64
import re

from .errors import Error, from_response


class Login:
    """Turns a token, or a user and password, into a header, and explains a rejection."""

    def __init__(self, token: str | None, user: str | None, password: str) -> None:
        self.headers: dict[str, str] = {}
        self._secret = self._hint = ""
        if token:
            self._secret = token.strip()
            if re.search("[\r\n]", self._secret):
                raise ValueError("the token has several lines; pass one line of the file")
            if re.search("[^\t -~\x80-\xff]", self._secret):
                raise ValueError("the token contains a character that HTTP does not allow; check its encoding")
            self.headers["Authorization"] = f"Bearer {self._secret}"
        elif user:
            pair = f"{user}:{password}"
            if re.search("[\ud800-\udfff]", pair):
                raise ValueError("the user or password is not valid UTF-8; check its encoding")
            if pair.endswith("\n"):  # it is not trimmed, because the node's copy may also end in one
                self._hint = "; the password ends in a newline, so remove that unless it is part of the password"
            self._secret = base64.b64encode(pair.encode()).decode()
            self.headers["Authorization"] = f"Basic {self._secret}"

    def error(self, url: str, status: int, body: bytes) -> Error:
        """Returns the error for a response to a request with this login."""
        return from_response(url, status, body, self._secret, self._hint if status == 401 else "")
