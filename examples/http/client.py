#!/usr/bin/env python3
"""Writers and a consumer for Quorate's HTTP API, with the standard library only.

    client.py append STREAM            appends each line of stdin once, with an idempotency key
    client.py load STREAM PRODUCER     appends stdin in batches; a second run resumes the first
    client.py consume STREAM CONSUMER  prints each record as JSON, until SIGINT or SIGTERM

API_URL lists the agents, separated by commas. API_TOKEN and API_CA_FILE are optional.
"""

import http.client
import itertools
import json
import os
import random
import signal
import ssl
import sys
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
import uuid
from collections.abc import Callable, Iterable, Mapping
from typing import Any

Json = dict[str, Any]

BATCH_RECORDS = 100
# Longer than an agent holds a request: 10 s for `timeout`, plus 5 s for `wait`.
ATTEMPT_SECONDS = 20
RETRY_SECONDS = 120
# Well within a consumer's lease, which is 10 s by default.
RENEW_SECONDS = 2


class Problem(Exception):
    """An error response that a retry would not change."""

    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(f"status {status}: {body.decode(errors='replace')}")
        try:
            self.fields: Json = json.loads(body)
        except ValueError:  # A proxy's error page.
            self.fields = {}
        self.code = self.fields.get("code")


class Client:
    """Sends requests to one agent, and moves to the next when that one fails."""

    def __init__(self, urls: list[str], token: str | None, ca_file: str | None) -> None:
        self.urls = itertools.cycle(urls)
        self.url = next(self.urls)
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}
        self.tls = ssl.create_default_context(cafile=ca_file)

    def post(self, path: str, params: Mapping[str, object], body: bytes = b"", key: str | None = None) -> Json:
        """Repeats a request until its outcome is known.

        A failed attempt may have been applied, so the request must be idempotent: by `key`, by a producer's
        position, or by a consumer's cursor.
        """
        target = f"/v1{path}?{urllib.parse.urlencode(params)}"
        headers = self.headers | ({"Idempotency-Key": key} if key else {})
        deadline, pause = time.monotonic() + RETRY_SECONDS, 0.05
        while True:
            try:
                return self._attempt(urllib.request.Request(self.url + target, body, headers, method="POST"))
            except (OSError, http.client.HTTPException) as error:
                if time.monotonic() > deadline:
                    raise TimeoutError(f"the outcome of {path} is unknown: {error}") from error
                print(f"retrying after a failure at {self.url}: {error}", file=sys.stderr)
            self.url = next(self.urls)
            time.sleep(random.uniform(pause / 2, pause))
            pause = min(2 * pause, 1)

    def _attempt(self, request: urllib.request.Request) -> Json:
        try:
            with urllib.request.urlopen(request, timeout=ATTEMPT_SECONDS, context=self.tls) as response:
                result: Json = json.load(response)
                return result
        except urllib.error.HTTPError as error:
            with error:
                if error.code == 429 or error.code >= 500:
                    raise
                raise Problem(error.code, error.read()) from None


def append(client: Client, stream: str, value: str) -> int:
    """Appends one record exactly once, and returns its offset."""
    # All attempts share the key. If the value has an id, such as an order number, use that: it survives a restart.
    return int(client.post("/records", {"stream": stream}, value.encode(), key=str(uuid.uuid4()))["first"])


def load(client: Client, stream: str, producer: str, values: Iterable[str]) -> int:
    """Appends the values that the producer has not appended yet, in order, and returns its total."""
    opened = client.post("/producers/open", {"name": producer}, key=str(uuid.uuid4()))
    at = int(opened["appended"])
    missing = itertools.islice(values, at, None)
    while batch := list(itertools.islice(missing, BATCH_RECORDS)):
        body = "".join(json.dumps({"value": value}) + "\n" for value in batch).encode()
        client.post(
            "/records/batch", {"stream": stream, "producer": producer, "fence": opened["fence"], "at": at}, body
        )
        at += len(batch)
    return at


def consume(client: Client, stream: str, name: str, handle: Callable[[Json], None], stop: threading.Event) -> None:
    """Passes each record to `handle` at least once, in order. If one can take over 5 s, set a longer `lease`."""
    while not stop.is_set():
        try:
            params = {"name": name, "stream": stream, "offset": "start", "wait": "5s"}
            opened = client.post("/consumers/open", params, key=str(uuid.uuid4()))
            position = {"name": name, "fence": opened["fence"], "cursor": opened["cursor"]}
            while not stop.is_set():
                # A poll commits the cursor that it sends, so the cursor advances only after the page is handled.
                renewed = time.monotonic()
                page = client.post("/consumers/poll", position | {"wait": "2s"})
                for record in page["records"]:
                    cursor = record.pop("cursor")
                    handle(record)
                    if time.monotonic() > renewed + RENEW_SECONDS:
                        renewed = time.monotonic()
                        client.post("/consumers/renew", position | {"cursor": cursor})
                position["cursor"] = page["cursor"]
            client.post("/consumers/close", position)
        except Problem as problem:
            if problem.fields.get("discard_state"):
                raise RuntimeError(f"deletions were missed; discard your state, and seek {name} to start") from problem
            if problem.code == "trimmed":
                first = problem.fields["first"]
                raise RuntimeError(f"unread records were deleted; to accept that, seek {name} to {first}") from problem
            if problem.code not in ("conflict", "fenced"):
                raise
            print(f"waiting, because another program owns {name}", file=sys.stderr)


def main() -> None:
    urls = os.environ.get("API_URL", "http://localhost:7381").split(",")
    client = Client(urls, os.environ.get("API_TOKEN"), os.environ.get("API_CA_FILE"))
    lines = (line.removesuffix("\n") for line in sys.stdin)
    match sys.argv[1:]:
        case ["append", stream]:
            for line in lines:
                print(append(client, stream, line), flush=True)
        case ["load", stream, producer]:
            print(load(client, stream, producer, lines))
        case ["consume", stream, name]:
            stop = threading.Event()
            for number in (signal.SIGINT, signal.SIGTERM):
                signal.signal(number, lambda *_: stop.set())
            consume(client, stream, name, lambda record: print(json.dumps(record), flush=True), stop)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main()
    except (Problem, RuntimeError, OSError) as failure:
        sys.exit(f"error: {failure}")
