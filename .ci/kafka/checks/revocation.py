"""Revoking a token closes its connections within a second, and no others."""

import subprocess
import time

from local_agents import wait_for

from .clients import CODECS, Process, kcat, start
from .cluster import TOPIC, Cluster, three_agents

RECORDS = 100


def connections(cluster: Cluster, clients: list[Process]) -> set[tuple[str, str]]:
    """Returns the local and remote addresses of the clients' established connections to the brokers."""
    brokers = " or ".join(f"dport = :{port}" for port in cluster.ports.values())
    lines = subprocess.check_output(["ss", "-Htnp", "state", "established", brokers], text=True).splitlines()
    own = [line.split() for line in lines if any(f"pid={it.process.pid}," in line for it in clients)]
    return {(it[2], it[3]) for it in own}


def write(cluster: Cluster) -> None:
    producer = start(cluster, "kcat", "produce", [TOPIC])
    producer.send(f"key-{number} value" for number in range(RECORDS))
    producer.finish()


def check() -> None:
    with three_agents() as cluster:
        cluster.create_topic()
        token = cluster.create_token("leaked", "append")
        write(cluster)
        revoked = [start(cluster, it, "consume", [TOPIC], f"group.id={it}", token=token) for it in CODECS]
        # These fetches wait far longer than the second in which they must end.
        revoked.append(start(cluster, "kcat", "consume", [TOPIC], "group.id=a", "fetch.wait.max.ms=20000", token=token))
        other = start(cluster, "kcat", "consume", [TOPIC], "group.id=other")
        for consumer in [*revoked, other]:
            consumer.wait_for_lines(RECORDS)
        doomed, spared = connections(cluster, revoked), connections(cluster, [other])
        if len({remote.rpartition(":")[2] for _, remote in doomed}) != len(cluster.ports):
            raise SystemExit(f"the consumers are not connected to every broker: {doomed}")

        began = time.monotonic()
        cluster.ask("revoke", "leaked", "--yes")
        wait_for("the connections are closed", lambda: not doomed & connections(cluster, revoked))
        if (seconds := time.monotonic() - began) > 1:
            raise SystemExit(f"the connections were closed after {seconds:.2f} s")
        if closed := spared - connections(cluster, [other]):
            raise SystemExit(f"connections of another token were closed: {closed}")

        write(cluster)
        other.wait_for_lines(2 * RECORDS)
        if leaks := [it.name for it in revoked if it.output.read_text().count("\n") > RECORDS]:
            raise SystemExit(f"{leaks} read records after the revocation")
        again = subprocess.run(kcat(cluster, "-L", "-m", "3", token=token), capture_output=True, text=True)
        if not again.returncode or "SASL authentication error" not in again.stderr:
            raise SystemExit(f"the revoked token is not refused: {again}")
        print(f"{len(doomed)} connections were closed within {seconds:.2f} s of the start of `quorate revoke`")
