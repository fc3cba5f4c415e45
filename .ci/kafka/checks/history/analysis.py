"""Finds the events of a history that Kafka would not allow."""

import bisect
import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, TypeVar

from .events import EARLIEST, IDLE_OFFSET_MIN, PLAIN, RETRYING, SESSION_SECONDS, Event, is_idempotent

# When a write counts as delayed. A hasty librdkafka also pauses all its partitions whenever it begins a new epoch.
# The other producers send several requests for each partition, which wait for each other.
DELAY_SECONDS = {"patient": 1, "hasty": 3, PLAIN: 3, RETRYING: 3}
# A broker knows the offsets of this many of a producer's latest batches.
REMEMBERED_BATCHES = 5

Key = TypeVar("Key")


class Anomaly(NamedTuple):
    kind: str
    event: Event
    detail: str = ""


def select(events: Iterable[Event], *kinds: str) -> list[Event]:
    return [it for it in events if it.kind in kinds]


def split(events: Iterable[Event], key: Callable[[Event], Key]) -> defaultdict[Key, list[Event]]:
    parts = defaultdict(list)
    for it in events:
        parts[key(it)].append(it)
    return parts


def lacks_offset(it: Event) -> bool:
    return it.kind == "acked" and it.offset == -1 and is_idempotent(it.client)


def producer_of(record: Event) -> str:
    return record.value.split(":")[0]


def number_of(record: Event) -> int:
    return int(record.value.split(":")[1])


def check_missing_offsets(reports: list[Event]) -> Iterator[Anomaly]:
    """An acknowledgement lacks its offset only if later batches of the producer have overtaken it.

    librdkafka infers a batch's success from that of a later one. Java retries the batch, and gets its offset while
    the broker remembers it. The history has no batches, so this counts the later records.
    """
    for it in reports:
        if lacks_offset(it) and ".confluent." not in it.client:
            later = [each for each in reports if each.client == it.client and it.began < each.began < it.ended]
            if len(later) < REMEMBERED_BATCHES:
                yield Anomaly("wrong offset", it, "the broker must still know the batch")


def check_reports(events: list[Event], log: list[Event]) -> Iterator[Anomaly]:
    """An acknowledged record is stored at the reported offset. A failed one may or may not be stored."""
    copies = split(log, lambda it: it.value)
    for it in select(events, "acked"):
        offsets = [copy.offset for copy in copies[it.value]]
        if not offsets:
            yield Anomaly("lost write", it)
        elif it.offset not in offsets and not lacks_offset(it):
            yield Anomaly("wrong offset", it, f"stored at {offsets}")


def check_order(events: list[Event], log: list[Event], endings: list[Event]) -> Iterator[Anomaly]:
    """Only sent records are stored, and an idempotent producer's once and in order, including those that failed.

    After a timeout, a client may resend its outstanding records in a new epoch: Java those of that partition, and
    librdkafka all. So Kafka too may store one again, but never behind its own or a later record's acknowledged copy.
    """
    reports = {it.value: it for it in select(events, "acked", "failed")}
    closed = {it.client for it in select(endings, "closed")}
    for producer, records in split(log, producer_of).items():
        failures = select(endings if ".confluent." in producer else events, "failed")
        timeouts = [it.ended for it in failures if it.client == producer]
        seen: set[int] = set()
        previous = acknowledged = -1
        for it in records:
            number, report = number_of(it), reports.get(it.value)
            if report is None:
                if producer in closed:
                    yield Anomaly("unsent record", it)
                continue
            if number <= max(previous, acknowledged) and is_idempotent(producer):
                is_resent = any(report.began < at < report.ended for at in timeouts)
                if number <= acknowledged or not is_resent:
                    kind = "doubled write" if number in seen else "reordered write"
                    yield Anomaly(kind, report, f"stored at {it.offset}, after number {max(previous, acknowledged)}")
            if report.kind == "acked" and report.offset == it.offset:
                acknowledged = max(acknowledged, number)
            seen.add(number)
            previous = number


def check_plain_writes(events: list[Event], log: list[Event]) -> Iterator[Anomaly]:
    """Without idempotence and retries, a record is stored at most once, and never if a broker has refused it.

    The records of one connection are stored in order, including those that a broker has answered with a timeout. A
    record may be overtaken only if its producer has abandoned it, or has rerouted the partition meanwhile. A record
    that librdkafka has resent without a response is like a retry: its first copy may be stored at any time.
    """
    for producer, records in split(log, producer_of).items():
        if not producer.endswith(f".{PLAIN}"):
            continue
        own = [it for it in events if it.client == producer]
        reports = {it.value: it for it in select(own, "acked", "failed")}
        refused = {it.value for it in select(own, "refused")}
        abandoned = {it.value for it in select(own, "abandoned")}
        reroutes, resends = select(own, "rerouted"), select(own, "resent")
        earlier: dict[int, Event] = {}
        highest = -1
        for it in records:
            if (report := reports.get(it.value)) is None:
                continue
            if any(report.began < each.ended < report.ended for each in resends):
                continue
            number = number_of(it)
            if it.value in refused:
                yield Anomaly("refused write", report, f"stored at {it.offset}")
            elif number in earlier:
                yield Anomaly("doubled write", report, f"stored again at {it.offset}")
            elif number < highest and it.value not in abandoned:
                overtaker = earlier[min(other for other in earlier if other > number)]
                ended = max(report.ended, overtaker.ended)
                if not any(report.began < each.ended and each.began < ended for each in reroutes):
                    yield Anomaly("reordered write", report, f"stored at {it.offset}, after {overtaker}")
            earlier[number] = report
            highest = max(highest, number)


def check_reads(events: list[Event], log: list[Event]) -> Iterator[Anomaly]:
    """Consumers read the log in order and without gaps. They get an error only if their next record is deleted."""
    values = {it.offset: it.value for it in log}
    offsets = [*values, math.inf]
    positions: dict[str, int] = {}
    members = {it.client for it in select(events, "assigned")}
    first = group_position = 0
    for it in events:
        if it.kind == "trimmed":
            first = it.offset
        elif it.kind == "seek":
            positions[it.client] = it.offset
        elif it.kind == "assigned":
            positions.pop(it.client, None)
        elif it.kind in ("read", "reset"):
            # A new owner may repeat records; `check_commits` limits how many.
            position = positions.get(it.client, min(group_position, it.offset))
            due = offsets[bisect.bisect_left(offsets, first if position == EARLIEST else position)]
            if it.kind == "reset":
                if due >= first:
                    yield Anomaly("needless reset", it, f"no record from {position} on is deleted")
                continue
            if values.get(it.offset) != it.value:
                yield Anomaly("wrong read", it, f"the log has {values.get(it.offset)}")
            elif it.offset > due:
                yield Anomaly("skipped record", it, f"{due} was due")
            elif it.offset < position:
                yield Anomaly("repeated read", it, f"{due} was due")
            positions[it.client] = it.offset + 1
            if it.client in members:
                group_position = max(group_position, it.offset + 1)


def check_owners(events: list[Event]) -> Iterator[Anomaly]:
    """A partition is reassigned only after its owner has released it, or the owner's session may have expired.

    Heartbeats are invisible here, but a successful commit also renews the session.
    """
    sessions: dict[str, float] = {}
    for it in events:
        if it.kind == "revoked":
            sessions.pop(it.client, None)
        elif it.kind == "committed":
            sessions[it.client] = it.began + SESSION_SECONDS
        elif it.kind == "assigned":
            for owner, expiry in sessions.items():
                if owner != it.client and it.ended < expiry:
                    yield Anomaly("two owners", it, f"{owner} has it too")


def check_commits(events: list[Event]) -> Iterator[Anomaly]:
    """A fetched offset, or a new owner's first record, is not below the last successful commit or a later attempt."""
    attempts, commits = select(events, "committed", "uncertain"), select(events, "committed")
    known = {-1, *(it.offset for it in attempts)}
    assigned: dict[str, float] = {}
    for it in events:
        if it.kind == "assigned":
            assigned[it.client] = it.ended
        elif it.kind == "found" and it.offset not in known:
            yield Anomaly("unsent commit", it)
        elif it.kind == "found" or (it.kind == "read" and it.client in assigned):
            began = it.began if it.kind == "found" else assigned.pop(it.client)
            count = bisect.bisect_left(commits, began, key=lambda commit: commit.ended)
            if count and it.offset < (last := commits[count - 1]).offset:
                later = (other for other in attempts if last.began < other.ended and other.began < it.ended)
                if all(it.offset < other.offset for other in later):
                    yield Anomaly("backward commit", it, f"after {last}")


def last_before(events: list[Event], time: float) -> Event | None:
    """Returns the last of `events` that has ended before `time`. They must be ordered by their ends."""
    count = bisect.bisect_left(events, time, key=lambda it: it.ended)
    return events[count - 1] if count else None


def check_idle_commits(events: list[Event]) -> Iterator[Anomaly]:
    """A fetch returns exactly the offset of the last successful commit or seek, or that of a later attempt.

    An uncertain commit may still take effect after a seek, but not after a later successful commit.
    """
    writes = select(events, "committed", "uncertain", "moved")
    commits, successes = select(writes, "committed"), select(writes, "committed", "moved")

    def has_written(write: Event, offset: int) -> bool:
        return 0 <= offset < IDLE_OFFSET_MIN if write.kind == "moved" else write.offset == offset

    for it in select(events, "found"):
        last, commit = last_before(successes, it.began), last_before(commits, it.began)
        if last is None and it.offset == -1:
            continue
        first = bisect.bisect_left(writes, commit.began, key=lambda write: write.ended) if commit else 0
        later = (writes[index] for index in range(first, len(writes)))
        possible = (each for each in later if last is None or each.kind == "uncertain" or last.began <= each.ended)
        if any(each.began < it.ended and has_written(each, it.offset) for each in possible):
            continue
        sources = [each for each in writes if each.began < it.ended and has_written(each, it.offset)]
        if last is None or (not sources and it.offset != -1):
            yield Anomaly("unsent commit", it)
        elif last.kind == "moved":
            yield Anomaly("lost seek", it, f"after {last}")
        elif select(sources, "moved"):
            yield Anomaly("lost commit after a seek", it, f"after {sources[-1]} and {last}")
        else:
            yield Anomaly("lost commit", it, f"after {last}")


def check_delays(events: list[Event]) -> Iterator[Anomaly]:
    """A partition without a leader delays no other. A busy machine may delay some records, but not most."""
    for window in select(events, "healthy"):
        reports = [it for it in select(events, "acked", "failed") if window.began <= it.began <= window.ended]
        for producer, own in split(reports, lambda it: it.client).items():
            limit = DELAY_SECONDS[producer.split(".")[2]]
            slow = [it for it in own if it.kind == "failed" or it.ended - it.began > limit]
            if 2 * len(slow) > len(own):
                yield Anomaly("delayed write", slow[0], f"and so were {len(slow)} of {len(own)}")


def analyse(history: Iterable[Event]) -> Iterator[Anomaly]:
    ordered = sorted(history, key=lambda it: it.ended)
    endings = select(ordered, "failed", "closed")
    for it in ordered:
        # The delivery timeout of a patient producer outlasts every fault.
        if it.kind == "crashed" or (it.kind == "failed" and it.client.endswith(".patient")):
            yield Anomaly("final error", it)
    for events in split(ordered, lambda it: it.partition).values():
        stored: dict[int, Event] = {}
        for it in select(events, "stored"):
            if (earlier := stored.setdefault(it.offset, it)).value != it.value:
                yield Anomaly("changed record", it, f"it was {earlier.value}")
        log = [stored[offset] for offset in sorted(stored)]
        yield from check_reports(events, log)
        yield from check_missing_offsets(select(events, "acked", "failed"))
        yield from check_order(events, log, endings)
        yield from check_plain_writes(events, log)
        yield from check_delays(events)
        for identity in ("admin", "team"):
            own = [it for it in events if it.identity == identity or it.kind == "trimmed"]
            yield from check_reads(own, [it for it in log if it.is_visible_to(identity)])
            yield from check_owners(own)
            yield from (check_idle_commits if events[0].is_idle else check_commits)(own)
