"""Each anomaly around a deletion is found in a small history, and the similar history that Kafka allows is accepted."""

import unittest

from .events import Event
from .recreation_analysis import ALLOWED, LIBRDKAFKA_BUG, NAME, NOTICE_SECONDS, analyse_recreation, is_stranded

PRODUCER, MEMBER = "admin.confluent.patient", "admin.confluent.member"


def at(time: float, client: str, kind: str, offset: int = -1, value: str = "-") -> Event:
    return Event(time, time, client, kind, NAME, 0, offset, value)


def record(time: float, kind: str, offset: int, number: int) -> Event:
    return at(time, MEMBER if kind == "read" else PRODUCER, kind, offset, f"{PRODUCER}:{number}")


def copy(time: float, *numbers: int) -> list[Event]:
    stored = [record(time, "stored", offset, it) for offset, it in enumerate(numbers)]
    return [*stored, at(time, "-", "copied", len(numbers))]


# The member has read and committed the only record. The topic is copied at 5, and deleted from 9 to 10.
BEFORE = [
    at(0, MEMBER, "assigned"),
    record(1, "acked", 0, 0),
    record(2, "read", 0, 0),
    at(3, MEMBER, "committed", 1),
    *copy(5, 0),
]
DELETION = at(10, "-", "deleted")._replace(began=9)
CALM = at(99, "-", "calm")._replace(began=0)
LATE = 10 + NOTICE_SECONDS


class RecreationAnalysis(unittest.TestCase):
    def expect(self, kind: str | None, *events: Event, created: float = 11, deletion: Event = DELETION) -> None:
        history = [*BEFORE, deletion, at(created, "-", "created"), *events]
        self.assertEqual({it.kind for it in analyse_recreation(history)} - set(ALLOWED), {kind} - {None})

    def test_only_records_between_copy_and_deletion_may_be_missing(self) -> None:
        self.expect(None, record(6, "acked", 1, 1), *copy(90))
        self.expect("lost write", record(6, "acked", 1, 1), record(7, "acked", 1, 2), *copy(90))
        for time in (4, 10.5, 12):
            self.expect("lost write", record(time, "acked", 1, 1), *copy(90))

    def test_batch_is_no_duplicate_of_the_deleted_topic(self) -> None:
        self.expect("lost write", record(12, "acked", 0, 1)._replace(began=8), *copy(90))
        self.expect("lost write", record(12, "acked", -1, 1), *copy(90))

    def test_repeated_deletion_may_hit_a_revived_stream(self) -> None:
        repeated = DELETION._replace(value="repeated")
        self.expect(None, record(9.5, "acked", 0, 1), *copy(90), deletion=repeated)
        self.expect("lost write", record(12, "acked", 0, 1), *copy(90), deletion=repeated)

    def test_member_may_continue_in_a_stream_that_a_repeated_deletion_hit(self) -> None:
        repeated = DELETION._replace(value="repeated")
        unread = record(6, "acked", 1, 1)
        revived = [record(9.5, "acked", 50, 2), record(9.6, "read", 50, 2), *copy(90)]
        self.expect(None, unread, *revived, deletion=repeated)
        self.expect("skipped record", unread, *revived)
        before_deletion = [record(7, "acked", 50, 2), record(9.6, "read", 50, 2), *copy(90)]
        self.expect("skipped record", unread, *before_deletion, deletion=repeated)

    def test_successor_stores_a_retry_once_at_the_reported_offset(self) -> None:
        retry = record(12, "acked", 0, 1)._replace(began=8)
        self.expect(None, record(9, "read", 1, 1), retry, *copy(90, 1))
        self.expect("doubled write", retry, *copy(90, 1, 1))
        self.expect("wrong offset", retry._replace(offset=1), *copy(90, 1))
        self.expect("wrong offset", record(12, "acked", 1, 1), *copy(90, 1))

    def test_only_a_java_batch_from_before_the_creation_may_be_overtaken(self) -> None:
        def overtaken(producer: str, sent: float) -> list[Event]:
            later = at(12, producer, "acked", 0, f"{producer}:2")
            retry = at(13, producer, "acked", 1, f"{producer}:1")._replace(began=sent)
            stored = [at(90, "-", "stored", it.offset, it.value) for it in (later, retry)]
            return [later, retry, *stored, at(90, "-", "copied", 2)]

        self.expect(None, *overtaken("admin.java.patient", 9))
        self.expect("reordered write", *overtaken("admin.java.patient", 11))
        self.expect("reordered write", *overtaken(PRODUCER, 9))
        self.expect(None, *overtaken("admin.java.patient", 10.5))

    def test_only_the_first_batch_in_a_successor_may_overtake_one_from_after_the_deletion(self) -> None:
        java = "admin.java.patient"
        numbers = enumerate((1, 3, 2))
        reports = [
            at(12 + offset, java, "acked", offset, f"{java}:{it}")._replace(began=10.5) for offset, it in numbers
        ]
        stored = [at(90, "-", "stored", it.offset, it.value) for it in reports]
        self.expect("reordered write", *reports, *stored, at(90, "-", "copied", 3))

    def test_java_batch_may_be_overtaken_in_a_stream_that_a_repeated_deletion_hit(self) -> None:
        java = "admin.java.patient"
        swapped = [at(9.4, java, "acked", 1, f"{java}:2"), at(9.6, java, "acked", 2, f"{java}:1")._replace(began=9.2)]
        self.expect(None, *swapped, *copy(90), deletion=DELETION._replace(value="repeated"))
        self.expect("reordered write", *swapped, *copy(90))

    def test_deletion_removes_records_and_offsets(self) -> None:
        self.expect("surviving record", *copy(90, 0))
        self.expect("surviving commit", at(12, MEMBER, "found", 1))
        self.expect(None, at(12, MEMBER, "found", 1)._replace(began=9))
        self.expect(None, at(12, MEMBER, "committed", 1), at(13, MEMBER, "found", 1))

    def test_member_may_continue_only_at_its_old_position(self) -> None:
        self.expect(None, CALM, record(30, "read", 1, 2), *copy(90, 1, 2, 3))
        self.expect("skipped record", record(30, "read", 2, 3), *copy(90, 1, 2, 3))
        rejoined = [at(20, MEMBER, "assigned"), record(30, "read", 1, 2), *copy(90, 1, 2)]
        self.expect("skipped record", *rejoined)
        self.expect(None, at(12, MEMBER, "committed", 1), *rejoined)

    def test_member_notices_a_lasting_invalid_position(self) -> None:
        skip = [record(30, "read", 1, 2), *copy(90, 1, 2)]
        self.expect("skipped record", CALM, *skip, created=LATE)
        self.expect("skipped record", CALM, record(LATE, "acked", 0, 1), *skip)
        self.expect(None, CALM, at(12, MEMBER, "unknown"), *skip, created=LATE)
        self.expect(None, *skip, created=LATE)

    def test_successor_is_read_in_order(self) -> None:
        start = [record(20, "read", 0, 1), *copy(90, 1, 2, 3)]
        self.expect(None, *start, record(21, "read", 1, 2))
        self.expect("skipped record", *start, record(21, "read", 2, 3))
        self.expect("repeated read", *start, record(21, "read", 0, 1))
        self.expect("wrong read", *start, record(21, "read", 0, 2))

    def test_patient_producer_fails_only_until_it_finds_the_successor(self) -> None:
        failure = [record(14, "unknown", -1, 2), record(14, "failed", -1, 2)]
        self.expect(None, *failure)
        self.expect("final error", failure[1])
        self.expect("final error", record(12, "acked", 0, 1), *failure, *copy(90, 1))

    def test_librdkafka_may_abort_while_it_writes_to_a_vanished_partition(self) -> None:
        hasty = "admin.confluent.hasty"
        crash = at(15, hasty, "crashed", value=f"KafkaError: {LIBRDKAFKA_BUG}")._replace(number=-1)
        failure = at(14, hasty, "failed", value=f"{hasty}:0")
        self.expect(None, failure._replace(number=1), crash, *copy(90))
        self.expect("final error", failure, crash, *copy(90))
        self.expect("final error", failure._replace(number=1), crash._replace(value="another error"), *copy(90))

    def test_abort_between_copy_and_deletion_is_judged_by_that_copy(self) -> None:
        hasty = "admin.confluent.hasty"
        failure = at(6, hasty, "failed", value=f"{hasty}:0")
        larger_successor = [*copy(90), at(90, "-", "copied", 0)._replace(number=1)]
        for time in (7, 9.5):
            crash = at(time, hasty, "crashed", value=f"KafkaError: {LIBRDKAFKA_BUG}")._replace(number=-1)
            self.expect(None, failure._replace(number=1), crash, *larger_successor)
            self.expect("final error", failure, crash, *larger_successor)

    def test_only_an_empty_assignment_during_a_deletion_strands_a_member(self) -> None:
        def strands(*events: Event, now: float = 90) -> bool:
            history = [at(-1, "-", "created"), *BEFORE, DELETION, at(11, "-", "created"), *events]
            return is_stranded(history, MEMBER, now)

        self.assertTrue(strands(at(10.5, MEMBER, "unassigned")))
        self.assertFalse(strands())
        self.assertFalse(strands(at(10.5, MEMBER, "unassigned"), now=12))
        self.assertFalse(strands(at(10.5, MEMBER, "unassigned"), at(13, MEMBER, "assigned")))
        self.assertFalse(strands(at(10.5, MEMBER, "unassigned"), at(30, MEMBER, "closed")))
        for time in (8, 14):
            self.assertFalse(strands(at(time, MEMBER, "unassigned")))
