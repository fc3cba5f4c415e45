"""Generates a Python client from the OpenAPI document, and writes and reads with it."""

import importlib
import io
import json
import subprocess
import sys
from base64 import b64decode
from pathlib import Path
from typing import Any

from local_agents import Fleet

from .cluster import Cluster, request

VALUES = [b"text", b'"quoted"', b'{"a": 1.0}', b"", bytes(range(256))]


class Generated:
    """Calls the generated functions, and notes which operations were called."""

    def __init__(self, document: Any, url: str, token: str) -> None:
        operations = (operation for item in document["paths"].values() for operation in item.values())
        self.tags = {it["operationId"]: it["tags"][0] for it in operations if not is_stream(it)}
        self.unused = set(self.tags)
        self.client = importlib.import_module("api_client").AuthenticatedClient(
            url, token, raise_on_unexpected_status=True
        )
        self.models = importlib.import_module("api_client.models")
        self.types = importlib.import_module("api_client.types")

    def __call__(self, operation: str, **arguments: object) -> Any:
        if isinstance(body := arguments.get("body"), bytes):
            arguments["body"] = self.types.File(payload=io.BytesIO(body))
        module = importlib.import_module(f"api_client.api.{self.tags[operation]}.{operation}")
        response = module.sync_detailed(client=self.client, timeout="30s", **arguments)
        if response.status_code != 200:
            raise SystemExit(f"{operation} returned {response.status_code}: {response.content!r}")
        self.unused.discard(operation)
        return response.parsed


def is_stream(operation: Any) -> bool:
    return "text/event-stream" in operation["responses"]["200"]["content"]


def expect(actual: object, expected: object) -> None:
    if actual != expected:
        raise SystemExit(f"the generated client got {actual!r} instead of {expected!r}")


def use_records(call: Generated) -> None:
    for value in VALUES:
        call("append_record", stream="s", body=value)
    fence = call("open_producer", name="p").fence
    call("append_batch", stream="s", producer="p", fence=fence, at=0, body=b'{"value":"a"}\n{"value":"b"}\n')
    opened = call("open_consumer", name="c", stream="s", offset="start", lease="1m")
    owner = {"name": "c", "fence": opened.fence}
    for page in (call("read_records", stream="s"), call("poll_consumer", **owner, cursor=opened.cursor)):
        values = [b64decode(it.value_b64) if it.value_b64 else it.value for it in page.records]
        expect(values, ["text", '"quoted"', {"a": 1.0}, "", VALUES[-1], "a", "b"])
    call("renew_consumer", **owner, cursor=page.records[0].cursor)
    expect(call("close_consumer", **owner, cursor=page.cursor).consumers[0].lag, 0)
    call("seek_consumer", name="c", offset="start")
    expect(call("list_consumers").consumers[0].name, "c")
    call("drop_consumer", name="c")
    call("send_event", name="deploy", durable=True, body=b"v2")


def use_keys(call: Generated) -> None:
    for value in VALUES:
        call("put_key", key="a/k", body=value)
        expect(call("get_key", key="a/k").payload.read(), value)
    transaction = call.models.Transaction.from_dict({"then": [{"put": "a/t", "value": "x"}, {"get": "a/t"}]})
    expect(call("commit_transaction", body=transaction).results[1].value, "x")
    expect([it.key for it in call("list_keys").keys], ["a/k", "a/t"])
    expect(call("delete_key", prefix="a/").deleted, 2)
    fence = call("acquire_lock", name="l", ttl="1m", value="here").fence
    call("renew_lock", name="l", fence=fence)
    expect(call("list_locks").locks[0].value, "here")
    expect(call("release_lock", name="l", fence=fence).released, True)


def use_services(call: Generated) -> None:
    call("add_service", body=call.models.AddServiceBody.from_dict({"name": "web", "id": "w", "checks": []}))
    call("add_check", id="w", body=call.models.AddCheckBody.from_dict({"id": "c", "ttl": "1m"}))
    expect(call("renew_service", check="c").services[0].state, "healthy")
    expect(call("set_maintenance", id="w").services[0].state, "failing")
    expect(call("remove_service", name="web").services, [])


def check() -> None:
    with Fleet() as fleet:
        cluster = Cluster(fleet, 1)
        port, token = cluster.ports["n1"], cluster.token("app", "admin")
        document = request(port, "GET", "/v1/openapi.json", "")[1]
        Path(fleet.home, "openapi.json").write_text(json.dumps(document))
        Path(fleet.home, "config.yml").write_text("post_hooks: []")
        arguments = ["--path=openapi.json", "--config=config.yml", "--meta=none", "--output-path=api_client"]
        subprocess.run(["openapi-python-client", "generate", *arguments], cwd=fleet.home, check=True)
        sys.path.append(fleet.home)
        call = Generated(document, f"http://127.0.0.1:{port}", token)
        use_records(call)
        use_keys(call)
        use_services(call)
        created = call("create_topic", name="t", shards=1, compact=True)
        expect(call("alter_topic", name="t", min_lag="5s").compaction.min_lag, "5s")
        call("append_record", topic="t", key="k", tombstone=True, body=b"")
        expect(call("compact_topic", name="t").shards, created.shards)
        for report in ("list_streams", "list_members", "get_status", "list_services", "list_topics", "diagnose"):
            call(report)
        expect(call.unused, set())
