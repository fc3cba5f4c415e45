"""Each anomaly is found in a small history, and the similar history that Kafka allows is accepted."""

import unittest
from collections import Counter

from .analysis import analyse
from .coverage import MINIMUMS, count_operations, too_rare
from .events import EARLIEST, IDLE, IDLE_OFFSET_MIN, SESSION_SECONDS, Event

JAVA, CONFLUENT, A, B = "admin.java.hasty", "admin.confluent.hasty", "admin.java.a", "admin.java.b"
PLAIN, RETRYING = "admin.confluent.plain", "admin.confluent.retrying"
LOW, HIGH = IDLE_OFFSET_MIN, IDLE_OFFSET_MIN + 1
SEEK = "moved", -1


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


def idle(*steps: tuple[str, int]) -> list[Event]:
    """Returns consecutive operations on an idle partition, each with its kind and offset."""
    return [Event(time, time + 0.5, A, kind, IDLE, 0, offset) for time, (kind, offset) in enumerate(steps)]


def commits(*offsets: int) -> list[tuple[str, int]]:
    return [("committed", it) for it in offsets]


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

    def test_acknowledgement_without_idempotence_has_the_exact_offset(self) -> None:
        for producer in (PLAIN, RETRYING):
            self.expect(None, *reports(producer, 0, 1), *log(producer, 0, 1))
            self.expect("wrong offset", *reports(producer, 0, 0), *log(producer, 0, 1))
            self.expect("wrong offset", *reports(producer, -1, 1), *log(producer, 0, 1))
            self.expect("lost write", *reports(producer, 0, 1), *log(producer, 0))
            self.expect("unsent record", *reports(producer, 0), *log(producer, 0, 1), at(9, producer, "closed"))

    def test_only_retries_store_a_record_twice(self) -> None:
        self.expect(None, *reports(RETRYING, 2, 1), *log(RETRYING, 0, 1, 0))
        self.expect("doubled write", *reports(PLAIN, 1), *log(PLAIN, 0, 0))
        excuses = [at(0.5, PLAIN, "rerouted"), at(1, PLAIN, "abandoned", -1, f"{PLAIN}:0")]
        self.expect("doubled write", *excuses, *reports(PLAIN, None), *log(PLAIN, 0, 0))
        doubled = [*reports(PLAIN, 0), *log(PLAIN, 0, 0)]
        self.expect(None, at(0.5, PLAIN, "resent"), *doubled)
        for unrelated in (at(-1, PLAIN, "resent"), at(3, PLAIN, "resent"), at(0.5, RETRYING, "resent")):
            self.expect("doubled write", unrelated, *doubled)

    def test_records_of_one_connection_are_stored_in_order(self) -> None:
        swapped = [*reports(PLAIN, 1, 0), *log(PLAIN, 1, 0)]
        self.expect("reordered write", *swapped)
        self.expect(None, *swapped, at(0.5, PLAIN, "rerouted"))
        for unrelated in (at(-1, PLAIN, "rerouted"), at(3, PLAIN, "rerouted"), at(0.5, RETRYING, "rerouted")):
            self.expect("reordered write", *swapped, unrelated)
        late = [*reports(PLAIN, None, 0), *log(PLAIN, 1, 0)]
        self.expect("reordered write", *late)
        self.expect(None, *late, at(1, PLAIN, "abandoned", -1, f"{PLAIN}:0"))

    def test_refused_record_is_absent(self) -> None:
        refusal = at(1, PLAIN, "refused", -1, f"{PLAIN}:0")
        self.expect(None, *reports(PLAIN, None, 1), *log(PLAIN, 0, 1))
        self.expect(None, refusal, *reports(PLAIN, None, 0), *log(PLAIN, 1))
        self.expect("refused write", refusal, *reports(PLAIN, None, 1), *log(PLAIN, 0, 1))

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

    def test_fetch_returns_the_last_commit_after_a_rewind(self) -> None:
        self.expect(None, *idle(("found", -1), *commits(HIGH, LOW), ("found", LOW), *commits(HIGH), ("found", HIGH)))
        self.expect("lost commit", *idle(*commits(HIGH, LOW), ("found", HIGH)))
        self.expect("lost commit", *idle(*commits(HIGH, LOW, HIGH), ("found", LOW)))
        self.expect("lost commit", *idle(*commits(HIGH, HIGH), ("found", -1)))
        self.expect("unsent commit", *idle(*commits(LOW), ("found", HIGH), *commits(HIGH)))
        self.expect("unsent commit", *idle(*commits(LOW), ("found", 0)))

    def test_unchanged_commit_supersedes_an_uncertain_one(self) -> None:
        start = [*commits(LOW), ("uncertain", HIGH)]
        self.expect(None, *idle(*start, ("found", LOW), ("found", HIGH)))
        self.expect("lost commit", *idle(*start, *commits(LOW), ("found", LOW), ("found", HIGH)))

    def test_unchanged_commit_after_a_seek_is_written(self) -> None:
        self.expect(None, *idle(*commits(LOW), SEEK, ("found", 0), *commits(LOW), ("found", LOW)))
        first, seek, second, fetch = idle(*commits(LOW), SEEK, *commits(LOW), ("found", 0))
        self.expect("lost commit after a seek", first, seek, second, fetch)
        for offset in (0, LOW):
            self.expect(None, first, seek, second._replace(began=seek.began), fetch._replace(offset=offset))

    def test_only_a_commit_undoes_a_seek(self) -> None:
        self.expect(None, *idle(("uncertain", LOW), SEEK, ("found", LOW)))
        self.expect("lost seek", *idle(*commits(LOW), SEEK, ("found", LOW)))

    def test_only_verified_commits_count_as_coverage(self) -> None:
        steps = [*commits(HIGH, LOW, HIGH), ("found", HIGH), SEEK, *commits(HIGH), ("found", HIGH)]
        expected = {"commits after a rewind": 1, "unchanged commits": 1, "unchanged commits after a seek": 1}
        self.assertEqual(+count_operations(idle(*steps)), expected)
        self.assertEqual(+count_operations(idle(*(it for it in steps if it[0] != "found"))), {})

    def test_run_needs_each_operation_in_proportion_to_its_length(self) -> None:
        self.assertEqual(too_rare(count_operations([]), 0), list(MINIMUMS))
        self.assertEqual(too_rare(Counter(MINIMUMS), 0), [])
        self.assertEqual(too_rare(Counter(MINIMUMS), 1), list(MINIMUMS))

    def test_most_writes_to_a_healthy_partition_are_prompt(self) -> None:
        self.expect(None, at(0, "-", "healthy"), *reports(JAVA, *range(4)), *log(JAVA, *range(4)))
        self.expect("delayed write", at(0, "-", "healthy"), *reports(JAVA, *range(9)), *log(JAVA, *range(9)))
