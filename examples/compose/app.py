"""A small application that appends an order to Quorate every second, and reads it back.

It uses the HTTP API with TLS and a token, and needs only Python's standard library.

    APP_URL         the API, such as https://quorate:7381; the name may resolve to several agents
    APP_CA_FILE     a file with the output of `quorate ca show`
    APP_TOKEN_FILE  a file with the output of `quorate token create api shop/app --role append`
"""

import itertools
import json
import os
import random
import signal
import socket
import ssl
import sys
import time
import uuid
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

URL = urlsplit(os.environ["APP_URL"])
CA_FILE = Path(os.environ["APP_CA_FILE"])
TOKEN_FILE = Path(os.environ["APP_TOKEN_FILE"])
# A token of the team `shop` can use only the names that begin with `shop/`.
RECORDS = "/v1/records?stream=shop/orders"


def connect() -> HTTPConnection:
    """Connects to one of the agents. The choice is random, so that retries get past an agent that hangs."""
    port = URL.port or 443
    address = random.choice(socket.getaddrinfo(URL.hostname, port, type=socket.SOCK_STREAM))[4][0]
    tls = ssl.create_default_context(cafile=CA_FILE)
    connection = HTTPConnection(URL.netloc)
    connection.sock = tls.wrap_socket(socket.create_connection((str(address), port), 2), server_hostname=URL.hostname)
    # An agent waits up to 10 s for a leader before it responds.
    connection.sock.settimeout(15)
    return connection


def send(method: str, path: str, body: str | None, headers: dict[str, str]) -> tuple[int, str]:
    """Sends one request. The token is read each time, so that it can be replaced without a restart."""
    token = TOKEN_FILE.read_text().strip()
    if not token:
        raise OSError(f"{TOKEN_FILE} is empty")
    connection = connect()
    try:
        connection.request(method, path, body, {"Authorization": f"Bearer {token}", **headers})
        response = connection.getresponse()
        return response.status, response.read().decode().strip()
    finally:
        connection.close()


def request(method: str, path: str, body: str | None = None) -> Any:
    """Repeats a request until it succeeds. Exits if the cluster refuses it."""
    # All attempts have the same idempotency key, so the record is appended once even if a response is lost.
    headers = {"Idempotency-Key": str(uuid.uuid4())} if method == "POST" else {}
    while True:
        try:
            status, text = send(method, path, body, headers)
        except (OSError, HTTPException) as error:
            text = str(error)
        else:
            if status < 300:
                return json.loads(text)
            if status < 500 and status not in (408, 429):
                sys.exit(f"refused: {text}")
        print(f"retrying: {text}", file=sys.stderr)
        time.sleep(1)


def main() -> None:
    if URL.scheme != "https":
        sys.exit("APP_URL must begin with https://")
    # The first process of a container ignores SIGTERM unless it has a handler.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    for number in itertools.count(1):
        offset = request("POST", RECORDS, json.dumps({"order": number}))["first"]
        record = request("GET", f"{RECORDS}&offset={offset}&limit=1")["records"][0]
        print(f"appended order {number} at offset {offset}, read back {json.dumps(record['value'])}", flush=True)
        time.sleep(1)


if __name__ == "__main__":
    main()
