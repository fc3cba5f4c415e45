"""The libraries create and delete topics, and fail with a clear error on what the port does not support."""

import re
import subprocess

from local_agents import wait_for

from .clients import CODECS, expect_equal, start
from .cluster import SHARDS, TOPIC, Cluster, three_agents

ADMINISTRATORS = [it for it in CODECS if it != "kcat"]
UNSUPPORTED = r"Unsupported(?:Version|_FEATURE)|IncompatibleBrokerVersion|DoesNotSupportApiKey|version not supported"


def check_creation() -> None:
    with three_agents() as cluster:
        token = cluster.create_token("operator", "admin")
        for library in ADMINISTRATORS:
            name = library.replace("_", "-")
            for topic, partitions in ((name, 3), (f"{name}.stream", 1)):
                start(cluster, library, "create", [topic], f"partitions={partitions}", token=token).finish()
            producer = start(cluster, library, "produce", [name, f"{name}.stream"], "compression.type=none")
            producer.send(["key value"])
            producer.finish()
            found = [len(cluster.shards(name)), len(cluster.tail("--topic", name))]
            found.append(len(cluster.tail("--stream", f"{name}.stream")))
            expect_equal(f"the shards and records of {library}", found, [3, 1, 1])
            for topic in (name, f"{name}.stream"):
                start(cluster, library, "delete", [topic], token=token).finish()
            expect_equal(f"the native records of {library}", [len(cluster.tail("--stream", f"{name}.stream"))], [1])
            wait_for(f"the topic of {library} is deleted", lambda: not cluster.json("topic", "list")["topics"])
        print(f"{', '.join(ADMINISTRATORS)} created a topic and a stream, wrote to both, and deleted both")


def expect_refusal(cluster: Cluster, token: str, library: str, cause: str, command: str, *settings: str) -> None:
    """The driver must exit with an error that names the cause, unless an agent logs the setting to change."""

    def hints() -> list[str]:
        logs = "".join(map(cluster.fleet.log, cluster.ports))
        return re.findall(r".*group\.protocol=classic.*", logs)

    earlier = len(hints())
    driver = start(cluster, library, command, [TOPIC], *settings, token=token)
    driver.close_input()
    try:
        code = driver.process.wait(30)
    except subprocess.TimeoutExpired:
        code = None
        driver.process.kill()
    if code and (errors := re.findall(rf"(?i).*(?:{cause}).*", driver.log())):
        print(f"{library} {command}: {errors[-1].strip()[:200]}")
    elif command == "consume" and len(hints()) > earlier:
        print(f"{library} {command}: the agent logs {hints()[-1]}")
    else:
        raise SystemExit(f"{driver.name} {'hangs' if code is None else f'exited with {code}'} without naming the cause")
    del cluster.fleet.started[driver.name]


def check_refusals() -> None:
    with three_agents() as cluster:
        cluster.create_topic()
        token = cluster.create_token("operator", "admin")
        for library in CODECS:
            expect_refusal(cluster, token, library, r"transactional.?id.?authorization", "transact")
        for library in ("java", "confluent"):
            expect_refusal(cluster, token, library, UNSUPPORTED, "consume", "group.id=new", "group.protocol=consumer")
        expect_equal("the topic's shards", [it["state"] for it in cluster.shards()], ["ready"] * SHARDS)
