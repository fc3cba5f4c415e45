"""Three libraries share a group. A member is killed, and then the coordinator: no record is skipped."""

import json
import time

from local_agents import wait_for

from .clients import Load, Process, start
from .cluster import SHARDS, TOPIC, Cluster, three_agents

GROUP = "billing"
SESSION_SECONDS = 10
LIST_CONSUMERS = ["consumer", "list", "--topic", TOPIC, "--format", "json"]


def wait_until_shared(members: list[Process]) -> None:
    """Waits until, within one period, every member reads, and each partition is read by exactly one."""

    def is_shared() -> bool:
        before = [len(it.lines()) for it in members]
        time.sleep(2)
        shares = [{it.partition for it in member.records()[n:]} for member, n in zip(members, before, strict=True)]
        return all(shares) and sorted(it for share in shares for it in share) == list(range(SHARDS))

    wait_for(f"{len(members)} members share the partitions", is_shared)


def kill_and_resume(cluster: Cluster, victim: str, producer: Process) -> float:
    """Returns the seconds until, in every partition, the group has read and committed a record from after the kill.

    Reading alone would show nothing about a new coordinator, because members continue to fetch without one.
    """
    shards = [it["shard"] for it in cluster.shards()]
    began = time.monotonic()
    cluster.fleet.kill(victim)
    acknowledged = len(producer.lines())

    def first_offsets() -> dict[int, int] | None:
        offsets = {it.partition: it.offset for it in reversed(producer.records()[acknowledged:]) if it.offset >= 0}
        return offsets if len(offsets) == SHARDS else None

    def is_committed() -> bool:
        listed = cluster.fleet.ask(cluster.running()[0], *LIST_CONSUMERS, check=False)
        positions = {it["shard"]: it["position"] for it in json.loads(listed or "{}").get("consumers", [])}
        return all(positions.get(shard, 0) > due[partition] for partition, shard in enumerate(shards))

    due = wait_for("the producer writes to every partition", first_offsets)
    wait_for("the group commits in every partition", is_committed)
    if (seconds := time.monotonic() - began) > SESSION_SECONDS + 15:
        raise SystemExit(f"the group resumed {seconds:.1f} s after {victim} was killed")
    return seconds


def check(strategy: str, libraries: list[str]) -> None:
    """The first library is the one that is killed."""
    with three_agents() as cluster:
        cluster.create_topic()
        settings = [f"group.id={GROUP}", f"partition.assignment.strategy={strategy}", "auto.commit.interval.ms=1000"]
        settings.append(f"session.timeout.ms={SESSION_SECONDS * 1000}")
        members = [start(cluster, it, "consume", [TOPIC], *settings) for it in libraries]
        producer = start(cluster, "confluent", "produce", [TOPIC])
        with Load({"load": producer}).running(per_second=200):
            wait_until_shared(members)
            after_member = kill_and_resume(cluster, members[0].name, producer)
            wait_until_shared(members[1:])
            (lock,) = cluster.json("locks", GROUP, "--store", "kafka")["locks"]
            after_coordinator = kill_and_resume(cluster, lock["value"], producer)
            wait_until_shared(members[1:])
        stored = set(cluster.stored())
        wait_for("the group has read every record", lambda: {it for one in members for it in one.records()} == stored)
        for member in members[1:]:
            member.stop()
        repeated = sum(len(it.lines()) for it in members) - len(stored)
        print(f"{strategy}: {', '.join(libraries)} read all {len(stored)} records, and repeated {repeated}")
        print(f"commits resumed {after_member:.1f} s after a member's death", end=", ")
        print(f"and {after_coordinator:.1f} s after the coordinator's; the session timeout is {SESSION_SECONDS} s")
