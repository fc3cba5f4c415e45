"""The format of a history: one line `BEGAN ENDED CLIENT KIND TOPIC PARTITION OFFSET VALUE` for each event.

Times are seconds of the machine's monotonic clock. A client is named `IDENTITY.LIBRARY.ROLE`, and the members of one
identity form a group. A record's value is `CLIENT:NUMBER`. Unused fields are `-` or -1.

Each member also has *idle* partitions, which no other member uses. It reads nothing there, and commits the offsets of a
fixed sequence.

| kind                 | meaning                                                                   |
|----------------------|---------------------------------------------------------------------------|
| acked, failed        | the delivery report of a record                                           |
| refused              | without idempotence: a broker has failed this record, and not stored it   |
| abandoned            | without idempotence: this record has failed without a broker's response   |
| rerouted             | without idempotence: the producer has changed the partition's broker,     |
|                      | or librdkafka resends a refused batch, which it does even with no retries |
| resent               | without idempotence: librdkafka resends a batch, because its broker has   |
|                      | vanished from the metadata without a response                             |
| joined               | several batches of this producer were stored in one append                |
| assigned, revoked    | a member has received a partition, or has stopped working on it           |
| unassigned           | librdkafka's member has received an empty assignment                      |
| stranded             | the member was restarted, because it kept an empty assignment             |
| read                 | a consumer has received a record                                          |
| committed, uncertain | a commit has succeeded, or has failed and may still take effect           |
| found                | a member has fetched the committed offset                                 |
| moved                | `quorate consumer seek` has moved the group below `IDLE_OFFSET_MIN`       |
| reset                | a reader has received `OFFSET_OUT_OF_RANGE`                               |
| closed, crashed      | a client has ended as requested, or with a fatal error                    |
| seek                 | a reader starts at this offset, or at `EARLIEST`                          |
| stored               | `quorate tail` has read this record                                       |
| trimmed              | the records below this offset are being deleted                           |
| healthy              | during this time the partition had a leader, and another one had none     |
| unknown              | librdkafka has reported an unknown topic or partition, if only in its log |
| copied               | a new consumer has read the partition up to this offset, as `stored`      |
| deleted              | an admin has deleted the topic; if `repeated`, perhaps a revival too      |
| created              | an admin has created the topic, or found it `revived` by a client         |
| calm                 | during this time no fault was injected                                    |
| fault                | the fault in the value begins                                             |
"""

from typing import NamedTuple

EARLIEST = -2
SESSION_SECONDS = 20
# The names of the idle partitions' topics begin with this.
IDLE = "idle"
# Members commit no lower offset in an idle partition. No log grows this long, so a lower one is the result of a seek.
IDLE_OFFSET_MIN = 1_000_000_000
# The roles of producers without idempotence: one has `retries=0`, and the other its library's default.
PLAIN, RETRYING = "plain", "retrying"

Partition = tuple[str, int]


def is_idempotent(producer: str) -> bool:
    return producer.split(".")[-1] not in (PLAIN, RETRYING)


class Event(NamedTuple):
    began: float
    ended: float
    client: str
    kind: str
    topic: str = "-"
    number: int = -1
    offset: int = -1
    value: str = "-"

    @staticmethod
    def parse(line: str) -> "Event":
        began, ended, client, kind, topic, number, offset, value = line.split(maxsplit=7)
        return Event(float(began), float(ended), client, kind, topic, int(number), int(offset), value)

    def __str__(self) -> str:
        return f"{self.began:.6f} {self.ended:.6f} {' '.join(map(str, self[2:]))}"

    @property
    def partition(self) -> Partition:
        return self.topic, self.number

    @property
    def identity(self) -> str:
        return self.client.split(".")[0]

    @property
    def is_idle(self) -> bool:
        return self.topic.startswith(IDLE)

    def is_visible_to(self, identity: str) -> bool:
        """In a shard, an admin reads all records, and a team its own."""
        return identity == "admin" or self.value.startswith(f"{identity}.")
