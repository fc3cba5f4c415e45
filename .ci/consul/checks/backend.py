"""A web server that registers itself as an instance of a service."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from .endpoint import Endpoint

TTL_SECONDS = 6


class Backend:
    """Answers with `body`, at first its id, except at `/health` and `/metrics`. It runs until the case ends."""

    def __init__(self, id: str, agent: Endpoint, has_ttl: bool = False) -> None:
        self.id = id
        self.body = id
        self.agent = agent
        self.has_ttl = has_ttl
        self.is_healthy = True
        backend = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response(503 if self.path == "/health" and not backend.is_healthy else 200)
                self.send_header("Content-Type", "text/plain")
                self.end_headers()
                self.wfile.write(b"example 1\n" if self.path == "/metrics" else backend.body.encode())

            def log_message(self, format: str, *args: object) -> None:
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.port = server.server_port
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def register(self, service: str, route: str = "") -> None:
        """Registers with tags that make Traefik serve it at `/ROUTE`, by default `/SERVICE`."""
        http = {"HTTP": f"http://127.0.0.1:{self.port}/health", "Interval": "1s", "Timeout": "5s"}
        check = {"TTL": f"{TTL_SECONDS}s", "Status": "passing"} if self.has_ttl else http
        tags = ["traefik.enable=true", f"traefik.http.routers.{service}.rule=Path(`/{route or service}`)"]
        definition = {"ID": self.id, "Name": service, "Port": self.port, "Tags": tags, "Check": check}
        self.agent.put("agent/service/register", definition)

    def deregister(self) -> None:
        self.agent.put(f"agent/service/deregister/{self.id}")

    def renew(self) -> None:
        self.agent.send("PUT", f"agent/check/pass/service:{self.id}")
