"""An HTTP proxy that loses responses."""

import contextlib
import http.client
import http.server
import itertools
import random
import threading
from collections.abc import Sequence

HOP_BY_HOP = {"connection", "transfer-encoding", "keep-alive"}


class LossyProxy:
    """Forwards each request to the next of `ports`.

    With the probability `loss`, the agent's response to a POST is withheld or cut short, and an event stream is cut
    within a chunk. With a `token`, the proxy serves browsers of any origin, whose EventSource cannot send one.
    """

    def __init__(self, ports: Sequence[int], loss: float, seed: int, token: str | None = None) -> None:
        self.lost = 0
        proxy, upstreams, rng = self, itertools.cycle(ports), random.Random(seed)

        def is_lost() -> bool:
            lost = rng.random() < loss
            proxy.lost += lost
            return lost

        class Handler(http.server.BaseHTTPRequestHandler):
            def forward(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                headers = {name: value for name, value in self.headers.items() if name.lower() not in HOP_BY_HOP}
                if token:
                    headers["Authorization"] = f"Bearer {token}"
                agent = http.client.HTTPConnection("127.0.0.1", next(upstreams), timeout=60)
                # A failure on either side closes the client's connection.
                with contextlib.closing(agent), contextlib.suppress(OSError, http.client.HTTPException):
                    agent.request(self.command, self.path, body, headers)
                    self.relay(agent.getresponse())

            do_GET = do_POST = forward

            def relay(self, response: http.client.HTTPResponse) -> None:
                if response.headers.get_content_type() == "text/event-stream":
                    self.send_head(response)
                    while chunk := response.read1(1 << 16):
                        if is_lost():
                            self.wfile.write(chunk[: rng.randrange(len(chunk))])
                            return
                        self.wfile.write(chunk)
                    return
                body = response.read()
                if not is_lost():
                    self.send_head(response)
                    self.wfile.write(body)
                elif (way := rng.randrange(3)) == 0:
                    self.send_head(response)
                    self.wfile.write(body[: len(body) // 2])
                elif way == 1:
                    self.send_error(502)

            def send_head(self, response: http.client.HTTPResponse) -> None:
                self.send_response_only(response.status)
                for name, value in response.getheaders():
                    if name.lower() not in HOP_BY_HOP:
                        self.send_header(name, value)
                if token:
                    self.send_header("Access-Control-Allow-Origin", "*")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.port = server.server_port
        self.url = f"http://127.0.0.1:{self.port}"
