"""The libraries' admin clients manage topics and groups, as an admin and as a team's member.

A driver answers each line of stdin with a line of words in any order, or with `error=CODE`.

| request                           | answer                                                      |
|-----------------------------------|-------------------------------------------------------------|
| brokers                           | their ports                                                 |
| topics, groups                    | their names                                                 |
| create TOPIC PARTITIONS KEY VALUE | nothing; the topic gets that setting                        |
| replicas TOPIC                    | their number, for each partition                            |
| setting TOPIC KEY                 | its value                                                   |
| group GROUP                       | its state, and `CLIENT:TOPIC:PARTITION` for each assignment |
| offsets GROUP                     | `TOPIC:PARTITION:OFFSET` for each commit                    |
| reset GROUP TOPIC OFFSET          | nothing; it sets the offset of partition 0                  |
| alter TOPIC KEY VALUE             | nothing; AlterConfigs, which Java lacks                     |
| set TOPIC KEY VALUE               | nothing; IncrementalAlterConfigs, which kafkajs lacks       |
| trim TOPIC OFFSET                 | the first offset of partition 0 after DeleteRecords         |
| forget GROUP TOPIC                | nothing; OffsetDelete for partition 0, which only Java has  |
| delete TOPIC, drop GROUP          | nothing                                                     |
"""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from .clients import DRIVERS, JAVA, Process, expect_equal, kcat, start
from .cluster import Cluster, three_agents

LIBRARIES = ["java", "confluent", "kafkajs"]
TOPIC_AUTHORIZATION_FAILED, TOPIC_ALREADY_EXISTS, INVALID_CONFIG = "error=29", "error=36", "error=40"
NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND = "error=68", "error=69"
UNKNOWN_TOPIC, POLICY_VIOLATION, GROUP_SUBSCRIBED_TO_TOPIC = "error=3", "error=44", "error=86"
ALTERATIONS = {"java": ["set"], "confluent": ["alter", "set"], "kafkajs": ["alter"]}
DAY_MS = 86_400_000
# The topic that all teams use, and the stream and group of a team that the others must not see.
SHARED, SECRET = "shop.public.Orders", "secret"


class Admin:
    def __init__(self, cluster: Cluster, library: str, token: str) -> None:
        self.cluster, self.library, self.token = cluster, library, token
        command = {
            "java": [*JAVA, "AdminJava"],
            "confluent": [sys.executable, f"{DRIVERS}/admin_confluent.py", json.dumps(cluster.librdkafka(token))],
            "kafkajs": ["node", f"{DRIVERS}/admin_kafkajs.mjs"],
        }[library]
        self.driver = Process(cluster.fleet, f"{library}-admin", command, cluster.environment(token))

    def ask(self, request: str) -> list[str]:
        answered = len(self.driver.lines())
        self.driver.send([request])
        self.driver.wait_for_lines(answered + 1)
        return sorted(self.driver.lines()[answered].split())

    def expect(self, request: str, *words: object, containing: str = "") -> None:
        """Compares the answer's words that contain `containing` with `words`."""
        found = [it for it in self.ask(request) if containing in it or it.startswith("error=")]
        expect_equal(f"{self.driver.name}: {request}", found, sorted(map(str, words)))

    def write(self, topic: str) -> None:
        """Writes two records to partition 0."""
        command = kcat(self.cluster, "-P", "-k", "key", "-t", topic, "-p", "0", token=self.token)
        subprocess.run(command, input=b"first\nsecond\n", check=True, timeout=60)

    def read(self, topic: str) -> list[str]:
        """Returns the values in partition 0."""
        command = kcat(self.cluster, "-C", "-e", "-q", "-t", topic, "-p", "0", token=self.token)
        return subprocess.check_output(command, text=True, timeout=60).split()

    def join(self, group: str, topic: str, records: int) -> Process:
        """Starts a member of the group, and waits until it has read the records."""
        settings = [f"group.id={group}", "client.id=worker"]
        member = start(self.cluster, "kcat", "consume", [topic], *settings, token=self.token)
        member.wait_for_lines(records)
        return member


def manage_group(admin: Admin, group: str, topic: str, partitions: int, containing: str = "") -> None:
    admin.write(topic)
    member = admin.join(group, topic, 2)
    admin.expect("groups", group, containing=containing)
    admin.expect(f"group {group}", "STABLE", *(f"worker:{topic}:{it}" for it in range(partitions)))
    admin.expect(f"drop {group}", NON_EMPTY_GROUP)
    member.stop()
    last = member.records()[-1]
    admin.expect(f"group {group}", "EMPTY")
    admin.expect(f"offsets {group}", f"{topic}:0:{last.offset + 1}")

    admin.expect(f"reset {group} {topic} {last.offset}")
    admin.expect(f"offsets {group}", f"{topic}:0:{last.offset}")
    member = admin.join(group, topic, 1)
    member.stop()
    expect_equal(f"{admin.driver.name}: the records after the reset", member.records(), [last])

    admin.expect("groups", group, containing=containing)
    admin.expect(f"drop {group}")
    admin.expect(f"offsets {group}")
    admin.expect("groups", containing=containing)


def as_admin(admin: Admin) -> list[str]:
    """Returns the topics that it has created."""
    # The other libraries work at the same time, with other prefixes.
    prefix = f"{admin.library}_"
    topic, stream = f"{prefix}public.Events", f"{prefix}empty"
    admin.expect("brokers", *admin.cluster.ports.values())
    admin.expect(f"create {topic} 2 cleanup.policy squeeze", INVALID_CONFIG)
    for name, partitions in ((topic, 2), (stream, 1)):
        admin.expect(f"create {name} {partitions} retention.ms {DAY_MS}")
        admin.expect(f"create {name} {partitions} retention.ms 1", TOPIC_ALREADY_EXISTS)
        admin.expect(f"replicas {name}", *[3] * partitions)
        admin.expect(f"setting {name} retention.ms", DAY_MS)
    admin.expect("topics", topic, stream, containing=prefix)
    manage_group(admin, f"{prefix}group", topic, 2, containing=prefix)
    return [topic, stream]


def delete_topics(admin: Admin, names: list[str]) -> None:
    for name in names:
        admin.expect(f"delete {name}")
        admin.expect("topics", containing=name)


def alter_retention(admin: Admin, member: Admin, topic: str, stream: str) -> None:
    for days, request in enumerate(ALTERATIONS[admin.library], 2):
        admin.expect(f"{request} {topic} retention.ms {days * DAY_MS}")
        admin.expect(f"{request} {topic} cleanup.policy compact", INVALID_CONFIG)
        member.expect(f"{request} {topic} retention.ms 1", TOPIC_AUTHORIZATION_FAILED)
        admin.expect(f"setting {topic} retention.ms", days * DAY_MS)
        admin.expect(f"{request} {stream} retention.ms 1", POLICY_VIOLATION)
        admin.expect(f"setting {stream} retention.ms", DAY_MS)


def delete_records(admin: Admin, member: Admin, topic: str, stream: str) -> None:
    member.expect(f"trim {topic} -1", TOPIC_AUTHORIZATION_FAILED)
    admin.expect(f"trim {topic} 1", 1)
    expect_equal(f"the records of {topic}", admin.read(topic), ["second"])
    admin.expect(f"trim {stream} -1", POLICY_VIOLATION)
    expect_equal(f"the records of {stream}", admin.read(stream), ["first", "second"])


def delete_offsets(admin: Admin, topic: str, stream: str) -> None:
    group = f"{admin.library}_forgetful"
    admin.join(group, stream, 2).stop()
    member = admin.join(group, topic, 1)
    admin.expect(f"forget {group} {topic}", GROUP_SUBSCRIBED_TO_TOPIC)
    admin.expect(f"forget {group} {stream}")
    member.stop()
    admin.expect(f"offsets {group}", f"{topic}:0:2")
    admin.expect(f"forget {group} {topic}")
    admin.expect(f"offsets {group}")


def change_topics(admin: Admin, member: Admin, topic: str, stream: str) -> None:
    """Uses two deleted names again. In the end, the topic has become a stream, and the stream a topic."""
    for name, partitions in ((topic, 2), (stream, 1)):
        admin.expect(f"create {name} {partitions} retention.ms {DAY_MS}")
        admin.write(name)
    alter_retention(admin, member, topic, stream)
    delete_records(admin, member, topic, stream)
    if admin.library == "java":
        delete_offsets(admin, topic, stream)
    group = f"{admin.library}_abandoned"
    for name, partitions in ((topic, 1), (stream, 2)):
        admin.join(group, name, 1).stop()
        admin.expect(f"delete {name}")
        admin.expect(f"delete {name}", UNKNOWN_TOPIC)
        admin.expect(f"setting {name} retention.ms", UNKNOWN_TOPIC)
        admin.expect(f"create {name} {partitions} retention.ms {DAY_MS}")
        admin.expect(f"replicas {name}", *[3] * partitions)
        admin.expect(f"offsets {group}")
        expect_equal(f"the records of the new {name}", admin.read(name), [])
    native = [it["value"] for it in admin.cluster.tail("--stream", stream)]
    expect_equal(f"the native records of {stream}", native, ["first", "second"])


def as_member(member: Admin) -> None:
    for partitions in (1, 2):
        member.expect(f"create new {partitions} retention.ms {DAY_MS}", TOPIC_AUTHORIZATION_FAILED)
    member.write("invoices")
    for name, partitions, retention in ((SHARED, 2, DAY_MS), ("invoices", 1, -1)):
        member.expect(f"delete {name}", TOPIC_AUTHORIZATION_FAILED)
        member.expect(f"replicas {name}", *[3] * partitions)
        member.expect(f"setting {name} retention.ms", retention)
    # Every team sees the topics of several partitions that the admins create meanwhile.
    listed = [it for it in member.ask("topics") if not it.endswith("public.Events")]
    expect_equal(f"{member.driver.name}: topics", listed, ["invoices", SHARED])
    for group in (SECRET, f"rival/{SECRET}"):
        member.expect(f"group {group}", "DEAD")
        member.expect(f"offsets {group}")
        member.expect(f"drop {group}", GROUP_ID_NOT_FOUND)
    # All teams use the same names.
    manage_group(member, "billing", SHARED, 2)


def check(selected: list[str], is_short: bool) -> None:
    libraries = [it for it in LIBRARIES if it in selected]
    with three_agents() as cluster, ThreadPoolExecutor(2 * len(libraries)) as pool:
        token = cluster.create_token("operator", "admin")
        admins = [Admin(cluster, it, token) for it in libraries]
        members = [Admin(cluster, it, cluster.create_token(f"{it}/app", "append")) for it in libraries]
        Admin(cluster, "confluent", token).expect(f"create {SHARED} 2 retention.ms {DAY_MS}")
        rival = Admin(cluster, "confluent", cluster.create_token("rival/app", "append"))
        rival.write(SECRET)
        rival.expect(f"reset {SECRET} {SECRET} 1")
        administering = pool.map(as_admin, admins)
        list(pool.map(as_member, members))
        created = list(administering)
        rival.expect("groups", SECRET)
        rival.expect(f"offsets {SECRET}", f"{SECRET}:0:1")
        # A deletion can fail a concurrent search for offsets with a retriable error, which kafkajs does not retry.
        list(pool.map(delete_topics, admins, created))
        if not is_short:
            for admin, member, names in zip(admins, members, created, strict=True):
                change_topics(admin, member, *names)
            print("retention was changed, records and offsets were deleted, and deleted names were used again")
        list(pool.map(lambda it: it.driver.finish(), [*admins, *members]))
        print(f"{', '.join(libraries)} managed topics and groups, as an admin and as a team's member")
