"""Sends requests that schemathesis generates from the OpenAPI document to an agent that requires tokens."""

import json
import subprocess
from pathlib import Path
from typing import Any

from local_agents import Fleet

from .cluster import Cluster, request

CHECKS = [
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
    "ignored_auth",
]
OPEN_PATHS = {"/v1/openapi.json", "/readyz"}
# A long `wait` would not end, and a short `timeout` rightly gives 503 on a busy machine. So does `read=after=N` if the
# record N is never appended, and one of the two shards may stay empty.
BOUNDED = {"wait": ["0", "1ms", "10ms"], "timeout": ["20s"], "read": ["linear", "committed"]}
# Topics with up to 128 shards each would use up the agent.
BOUNDED["shards"] = ["1"]
# Random names would nearly always be refused or not found, so these are generated too.
LIKELY: dict[str, list[str | int]] = {
    "name": ["a", "b"],
    "key": ["a", "b"],
    "stream": ["a", "b"],
    "store": ["default"],
    "topic": ["a"],
    "shard": [0, 1],
    "offset": ["start", "end", "-1", "0"],
}
# One JSON object is a valid batch.
RECORD = {
    "type": "object",
    "required": ["value"],
    "properties": {"value": {}, "key": {"type": "string"}, "type": {"type": "string"}, "headers": {"type": "object"}},
    "additionalProperties": False,
}


def check_tokens(port: int, document: Any) -> int:
    """Checks that each operation refuses a missing and a wrong token, whatever the document says about it."""
    operations = [(method.upper(), path) for path, item in document["paths"].items() for method in item]
    for method, path in operations:
        for token in ("", f"qa1_{'0' * 16}_{'A' * 43}"):
            if path not in OPEN_PATHS and (status := request(port, method, path, token)[0]) != 401:
                raise SystemExit(f"{method} {path} with the token {token!r} returned {status}")
    return len(operations)


def narrow(document: Any) -> None:
    """Removes the event streams, which never end, and adapts the inputs. The responses stay as documented."""
    for item in document["paths"].values():
        for method, operation in list(item.items()):
            if "text/event-stream" in operation["responses"].get("200", {}).get("content", {}):
                del item[method]
            for parameter in operation.get("parameters", []):
                if values := BOUNDED.get(parameter["name"]):
                    parameter["schema"] = {"enum": values}
                elif likely := LIKELY.get(parameter["name"]):
                    parameter["schema"] = {"anyOf": [{"enum": likely}, parameter["schema"]]}
            content = operation.get("requestBody", {}).get("content", {})
            if "application/x-ndjson" in content:
                content["text/plain"] = content.pop("application/x-ndjson")
                del content["application/octet-stream"]
                content["application/json"] = {"schema": RECORD}


def check(full: bool) -> None:
    with Fleet() as fleet:
        cluster = Cluster(fleet, 1)
        port, token = cluster.ports["n1"], cluster.token("fuzzer", "admin")
        fleet.ask("n1", "topic", "create", "a", "--shards", "2")
        fleet.ask("n1", "append", "--topic", "a", "--stream", "a", "--key", "a", "text", "--timeout", "60s")
        fleet.ask("n1", "append", "--stream", "a", "--key", "a", '{"total":42}')
        fleet.ask("n1", "kv", "put", "a", "text")
        document = request(port, "GET", "/v1/openapi.json", "")[1]
        print(f"{check_tokens(port, document)} operations check the token", flush=True)
        narrow(document)
        Path(fleet.home, "openapi.json").write_text(json.dumps(document))
        command = ["schemathesis", "run", "openapi.json", f"--url=http://127.0.0.1:{port}"]
        command += [f"--header=Authorization: Bearer {token}", f"--checks={','.join(CHECKS)}"]
        command += (
            ["--max-examples=200", "--phases=examples,coverage,fuzzing"]
            if full
            else ["--max-examples=5", "--phases=fuzzing"]
        )
        command += ["--request-timeout=30", "--suppress-health-check=all", "--warnings=off", "--no-color"]
        if subprocess.run(command, cwd=fleet.home).returncode:
            raise SystemExit("schemathesis found a failure")
        if fleet.started["n1"].poll() is not None:
            raise SystemExit("the agent has exited")
