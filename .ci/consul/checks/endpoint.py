"""An HTTP client for servers on loopback, with Consul's blocking queries."""

import json
import select
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any, NamedTuple


class Answer(NamedTuple):
    # 0 if the connection failed.
    status: int
    body: Any
    consul_index: int = 0
    # The name of the header with that index, as it was written.
    spelling: str = ""


def receive(connection: HTTPConnection) -> Answer:
    response = connection.getresponse()
    text = response.read().decode(errors="backslashreplace")
    is_json = text and "json" in response.getheader("Content-Type", "")
    spelling = next((name for name, _ in response.getheaders() if name.lower() == "x-consul-index"), "")
    index = int(response.getheader("X-Consul-Index", 0))
    return Answer(response.status, json.loads(text) if is_json else text, index, spelling)


class Endpoint(NamedTuple):
    port: int
    prefix: str = "/v1/"

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def send(self, method: str, path: str, body: object = None, headers: dict[str, str] | None = None) -> Answer:
        content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        with closing(HTTPConnection(self.address, timeout=30)) as connection:
            try:
                connection.request(method, self.prefix + path, content, headers or {})
                return receive(connection)
            except (OSError, HTTPException) as error:
                return Answer(0, repr(error))

    def require(self, method: str, path: str, body: object = None) -> Any:
        """Returns the body of an answer that must have the status 200."""
        answer = self.send(method, path, body)
        if answer.status != 200:
            raise SystemExit(f"{method} {self.address}{self.prefix}{path} {body or ''}: {answer}")
        return answer.body

    def get(self, path: str) -> Any:
        return self.require("GET", path)

    def put(self, path: str, body: object = None) -> Any:
        return self.require("PUT", path, body)

    def serves(self, path: str) -> bool:
        return self.send("GET", path).status == 200


class BlockedQuery:
    """Reads `path`, and then requests its next change."""

    # The longest wait that Consul allows.
    WAIT_SECONDS = 600

    def __init__(self, endpoint: Endpoint, path: str) -> None:
        self.connection = HTTPConnection(endpoint.address, timeout=30)
        url = endpoint.prefix + path
        self.connection.request("GET", url)
        self.before = receive(self.connection)
        separator = "&" if "?" in path else "?"
        self.connection.request("GET", f"{url}{separator}index={self.before.consul_index}&wait={self.WAIT_SECONDS}s")
        self.sent_at = time.monotonic()

    def expires_soon(self) -> bool:
        """Returns whether half of the wait has passed. At its end, the query returns without a change."""
        return time.monotonic() - self.sent_at > self.WAIT_SECONDS / 2

    def has_woken(self, timeout: float = 0) -> bool:
        poll = select.poll()
        poll.register(self.connection.sock, select.POLLIN)
        return bool(poll.poll(timeout * 1000))

    def answer(self) -> Answer:
        with closing(self.connection):
            return receive(self.connection)
