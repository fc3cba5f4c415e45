"""A TCP proxy that records the HTTP requests to an agent."""

import re
import socket
import threading
from contextlib import suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer

from .endpoint import Endpoint


def copy(source: socket.socket, target: socket.socket, record: bytearray) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            record.extend(data)
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


class Recorder:
    def __init__(self, agent: Endpoint) -> None:
        self.streams: list[bytearray] = []
        streams = self.streams

        class Handler(BaseRequestHandler):
            def handle(self) -> None:
                record = bytearray()
                streams.append(record)
                with suppress(OSError), socket.create_connection(("127.0.0.1", agent.port)) as upstream:
                    threading.Thread(target=copy, args=(self.request, upstream, record), daemon=True).start()
                    copy(upstream, self.request, bytearray())

        server = ThreadingTCPServer(("127.0.0.1", 0), Handler)
        server.daemon_threads = True
        self.endpoint = Endpoint(server.server_address[1])
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def text(self) -> str:
        return b"".join(self.streams).decode()

    def registered(self) -> list[str]:
        """Returns the id in each registration of a service or a check."""
        return re.findall(r'PUT /v1/agent/\w+/register.*?"ID":"([^"]+)"', self.text(), re.DOTALL)

    def count(self, request: str) -> int:
        return self.text().count(request)
