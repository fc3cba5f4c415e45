"""Topics that a release has created. They must survive an upgrade, and their deletion must survive a restart."""

from typing import NamedTuple

from ..admin_clients import DAY_MS, TOPIC_ALREADY_EXISTS, UNKNOWN_TOPIC, Admin
from ..clients import expect_equal
from .agents import Agents

PREFIX = "old."
RECORDS = ["first", "second"]


class Topic(NamedTuple):
    name: str
    partitions: int
    retention_ms: int
    has_records: bool


KEPT = [
    Topic(f"{PREFIX}Topic", 2, DAY_MS, True),
    Topic(f"{PREFIX}stream", 1, 2 * DAY_MS, True),
    Topic(f"{PREFIX}empty", 1, 3 * DAY_MS, False),
]
DELETED = [it._replace(name=f"{it.name}.deleted") for it in KEPT]
# A stream that exists only because of its records.
IMPLICIT = Topic(f"{PREFIX}implicit", 1, -1, True)


class Survivors:
    def __init__(self, agents: Agents) -> None:
        self.agents = agents
        admin = self.connect()
        for it in (*KEPT, *DELETED):
            admin.expect(f"create {it.name} {it.partitions} retention.ms {it.retention_ms}")
            if it.has_records:
                admin.write(it.name)
        admin.write(IMPLICIT.name)
        admin.driver.finish()

    def connect(self) -> Admin:
        """Starts Java's admin client, which retries, and never creates a topic automatically."""
        return Admin(self.agents, "java", self.agents.tokens["admin"])

    def check_and_delete(self) -> None:
        admin, topics = self.connect(), [*KEPT, *DELETED, IMPLICIT]
        expect_only(admin, topics)
        for it in topics:
            expect_equal(f"the records of {it.name}", admin.read(it.name), RECORDS if it.has_records else [])
        for it in (*DELETED, IMPLICIT):
            admin.expect(f"delete {it.name}")
        expect_deleted(admin)
        native = [it["value"] for it in self.agents.tail("--stream", IMPLICIT.name)]
        expect_equal(f"the native records of {IMPLICIT.name}", native, RECORDS)
        admin.driver.finish()
        print(f"{len(topics)} topics of the release kept their partitions, retention and records")

    def check_after_restart(self) -> None:
        self.agents.restart_all()
        admin = self.connect()
        expect_deleted(admin)
        admin.driver.finish()
        print(f"after a restart of all agents, {len(KEPT)} of the release's topics exist, and the deleted are unknown")


def expect_only(admin: Admin, topics: list[Topic]) -> None:
    admin.expect("topics", *(it.name for it in topics), containing=PREFIX)
    for it in topics:
        replicas = admin.cluster.voters if it.partitions == 1 else 3
        admin.expect(f"create {it.name} {it.partitions} retention.ms 1", TOPIC_ALREADY_EXISTS)
        admin.expect(f"replicas {it.name}", *[replicas] * it.partitions)
        admin.expect(f"setting {it.name} retention.ms", it.retention_ms)


def expect_deleted(admin: Admin) -> None:
    for it in (*DELETED, IMPLICIT):
        admin.expect(f"replicas {it.name}", UNKNOWN_TOPIC)
    expect_only(admin, KEPT)
