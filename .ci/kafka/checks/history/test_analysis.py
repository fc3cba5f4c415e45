"""Each anomaly is found in a small history, and the similar history that Kafka allows is accepted."""

import unittest

from .analysis import analyse
from .events import EARLIEST, SESSION_SECONDS, Event

JAVA, CONFLUENT, A, B = "admin.java.hasty", "admin.confluent.hasty", "admin.java.a", "admin.java.b"


def at(time: float, client: str, kind: str, offset: int = -1, value: str = "-") -> Event:
    return Event(time, time, client, kind, "orders", 0, offset, value)


def log(producer: str, *numbers: int) -> list[Event]:
    return [at(99, "-", "stored", offset, f"{producer}:{it}") for offset, it in enumerate(numbers)]


def reports(producer: str, *offsets: int | None) -> list[Event]:
    """All records are sent at once. `None` is a failure."""
    return [
        at(1 + number, producer, "failed" if it is None else "acked", it or 0, f"{producer}:{number}")._replace(began=0)
        for number, it in enumerate(offsets)
    ]


def read(time: float, client: str, offset: int) -> Event:
    return at(time, client, "read", offset, f"{JAVA}:{offset}")


class Analysis(unittest.TestCase):
    def expect(self, kind: str | None, *events: Event) -> None:
        self.assertEqual({it.kind for it in analyse(events)}, {kind} - {None})

    def test_only_failed_records_may_be_missing(self) -> None:
        self.expect(None, *reports(JAVA, None, None, 1), *log(JAVA, 1, 2))
        self.expect("lost write", *reports(JAVA, 0, 1), *log(JAVA, 0))
        self.expect("final error", *reports("team.java.patient", None))

    def test_log_has_only_what_was_sent(self) -> None:
        self.expect("unsent record", *log(JAVA, 0), at(1, JAVA, "closed"))
        self.expect("changed record", *log(JAVA, 0), *log(JAVA, 1))

    def test_reports_have_their_own_offsets(self) -> None:
        self.expect(None, *reports(CONFLUENT, -1, 1), *log(CONFLUENT, 0, 1))
        self.expect("wrong offset", *reports(CONFLUENT, -1, 0), *log(CONFLUENT, 0, 1))
        self.expect("wrong offset", *reports(JAVA, -1), *log(JAVA, 0))

    def test_java_gets_no_offset_for_a_retry_behind_five_later_batches(self) -> None:
        retry = at(9, JAVA, "acked", -1, f"{JAVA}:0")._replace(began=0)
        later = [at(it, JAVA, "acked", it, f"{JAVA}:{it}") for it in range(1, 6)]
        self.expect(None, retry, *later, *log(JAVA, *range(6)))
        self.expect("wrong offset", retry, *later[:4], *log(JAVA, *range(5)))
        self.expect("wrong offset", retry._replace(ended=4.5), *later, *log(JAVA, *range(6)))

    def test_records_are_resent_only_after_a_timeout(self) -> None:
        self.expect(None, *reports(CONFLUENT, None, 3, 4), *log(CONFLUENT, 0, 1, 2, 1, 2))
        self.expect("doubled write", *reports(CONFLUENT, 0, 2), *log(CONFLUENT, 0, 1, 1))
        for producer, kind in ((CONFLUENT, None), (JAVA, "doubled write")):
            elsewhere = at(0.5, producer, "failed")._replace(number=1)
            self.expect(kind, elsewhere, *reports(producer, 1), *log(producer, 0, 0))

    def test_older_epoch_is_fenced(self) -> None:
        self.expect("doubled write", *reports(CONFLUENT, None, 0), *log(CONFLUENT, 1, 1))
        self.expect("reordered write", *reports(CONFLUENT, None, 0), *log(CONFLUENT, 1, 0))

    def test_group_reads_every_record(self) -> None:
        start = [*log(JAVA, 0, 1, 2), at(0, A, "assigned"), read(1, A, 0)]
        self.expect(None, *start, at(2, B, "assigned"), read(3, B, 0), read(4, B, 1))
        self.expect("skipped record", *start, at(2, B, "assigned"), read(3, B, 2))
        self.expect("skipped record", *start, read(2, A, 2))
        self.expect("repeated read", *start, read(2, A, 0))
        self.expect("wrong read", *start, read(2, "team.java.a", 0))

    def test_reader_is_reset_only_if_it_has_missed_a_record(self) -> None:
        start = [*log(JAVA, 0, 1), at(0, "-", "trimmed", 1)]
        self.expect(None, *start, at(1, A, "seek", 0), at(2, A, "reset"))
        self.expect(None, *start, at(1, A, "seek", EARLIEST), read(2, A, 1))
        self.expect("skipped record", *start, at(1, A, "seek", 0), read(2, A, 1))
        self.expect("needless reset", *start, at(1, "team.java.a", "seek", 0), at(2, "team.java.a", "reset"))

    def test_owner_keeps_its_partition_during_its_session(self) -> None:
        start = [at(0, A, "assigned"), at(1, A, "committed", 1)]
        self.expect(None, *start, at(2, A, "revoked"), at(3, B, "assigned"))
        self.expect(None, *start, at(2 + SESSION_SECONDS, B, "assigned"))
        self.expect("two owners", *start, at(3, B, "assigned"))

    def test_only_a_later_commit_rewinds(self) -> None:
        start = [*log(JAVA, 0, 1), at(0, A, "uncertain", 1), at(2, A, "committed", 2), at(3, A, "revoked")]
        self.expect(None, *start, at(4, B, "found", 1)._replace(began=1))
        self.expect(None, *start, at(4, B, "uncertain", 1), at(5, B, "found", 1))
        self.expect("backward commit", *start, at(4, B, "found", 1))
        self.expect("backward commit", *start, at(4, B, "found", -1))
        self.expect("backward commit", *start, at(4, B, "assigned"), read(5, B, 0))
        self.expect("unsent commit", *start, at(4, B, "found", 3))

    def test_most_writes_to_a_healthy_partition_are_prompt(self) -> None:
        self.expect(None, at(0, "-", "healthy"), *reports(JAVA, *range(4)), *log(JAVA, *range(4)))
        self.expect("delayed write", at(0, "-", "healthy"), *reports(JAVA, *range(9)), *log(JAVA, *range(9)))
