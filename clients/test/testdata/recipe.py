"""Serves the cache invalidation recipe over HTTP and prints its port. The arguments are the recipe and a database URL.

GET /ID returns a row, and POST /ID invalidates it.
"""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.request import urlopen


class Database:
    def product(self, id: str) -> bytes:
        with urlopen(f"{sys.argv[2]}/{id}") as response:
            return bytes(response.read())


recipe: dict[str, Any] = {"database": Database()}
exec(sys.argv[1], recipe)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.respond(recipe["product"](self.path[1:]))

    def do_POST(self) -> None:
        recipe["invalidate"](self.path[1:])
        self.respond(b"")

    def respond(self, body: bytes) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(body)


server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)
server.serve_forever()
