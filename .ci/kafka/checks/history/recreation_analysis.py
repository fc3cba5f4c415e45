"""Finds the events that Kafka would not allow in the history of a topic that is deleted and created again.

A new consumer copies each incarnation before its deletion. The records after that copy are known only from their
acknowledgements and readers.
"""

import bisect
import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from .analysis import Anomaly, check_missing_offsets, check_order, lacks_offset, number_of, producer_of, select, split
from .events import SESSION_SECONDS, Event

NAME = "drafts"
# Without faults, a consumer notices within this time that its position does not exist.
NOTICE_SECONDS = 8
# A member of librdkafka reports its assignment within this time after it has requested the metadata for it.
ASSIGNMENT_SECONDS = 2
# These findings also occur with Kafka. They are counted, to show how much the exceptions cover.
ALLOWED = [
    "bug of librdkafka",
    "overtaken batch",
    "position inside the successor",
    "reported skip",
    "record deleted before a copy",
    "record of an uncopied topic",
    "unknown topic",
]
# A failed check of librdkafka's own queue, which ends the producer.
LIBRDKAFKA_BUG = "Unable to reconstruct MessageSet"
NEVER = Event(math.inf, math.inf, "-", "deleted")
START = Event(-math.inf, -math.inf, "-", "deleted")


@dataclass
class Incarnation:
    """One partition between two deletions of its topic."""

    previous_deletion: Event
    deletion: Event
    # The earliest time at which it can have existed.
    began: float
    # The time by which its creation was confirmed.
    created: float
    # `None` if the topic lacked this partition, or the run has failed.
    copy: Event | None
    log: dict[int, Event] = field(default_factory=dict)

    def copies_of(self, value: str) -> list[Event]:
        return [it for it in self.log.values() if it.value == value]

    def has(self, it: Event) -> bool:
        if lacks_offset(it):
            return bool(self.copies_of(it.value))
        return it.offset in self.log and self.log[it.offset].value == it.value

    def overlaps(self, began: float, ended: float) -> bool:
        return began < self.deletion.ended and self.began < ended

    def may_end_with(self, it: Event, sent: float) -> bool:
        """Returns whether the record can have been appended between the copy and the deletion."""
        if self.copy is None or self.deletion is NEVER or it.ended < self.copy.began or self.deletion.ended < sent:
            return False
        return lacks_offset(it) or (it.offset >= self.copy.offset and it.offset not in self.log)

    def first_from(self, position: int) -> float:
        return min((it for it in self.log if it >= position), default=math.inf)


class PartitionHistory:
    def __init__(self, history: list[Event], number: int) -> None:
        self.history, self.events = history, [it for it in history if it.number == number]
        self.reports = {it.value: it for it in select(history, "acked", "failed")}
        self.incarnations: list[Incarnation] = []
        # For each read, the index of its incarnation.
        self.sources: dict[Event, int] = {}
        self.last_copy = max((it.ended for it in select(history, "copied")), default=-math.inf)
        deletions = select(history, "deleted")
        creations, copies = select(history, "created"), select(self.events, "copied")
        for previous, deletion in zip([START, *deletions], [*deletions, NEVER], strict=True):
            own = {it.kind: it for it in creations + copies if previous.ended < it.ended <= deletion.began}
            creation = own.get("created")
            origin = creation if creation and creation.value != "revived" else previous
            self.incarnations.append(Incarnation(previous, deletion, origin.began, origin.ended, own.get("copied")))

    def sent(self, it: Event) -> float:
        return self.reports[it.value].began if it.value in self.reports else -math.inf

    def check_copies(self) -> Iterator[Anomaly]:
        """Fills the logs. A successor has no record that was acknowledged before its creation."""
        for it in select(self.events, "stored"):
            current = self.incarnations[bisect.bisect(self.incarnations, it.ended, key=lambda it: it.deletion.ended)]
            if (earlier := current.log.setdefault(it.offset, it)).value != it.value:
                yield Anomaly("changed record", it, f"it was {earlier.value}")
            if (report := self.reports.get(it.value)) and report.kind == "acked" and report.ended < current.began:
                yield Anomaly("surviving record", it, f"after {current.previous_deletion}")

    def may_be_revived(self, it: Event, incarnation: Incarnation) -> bool:
        """Returns whether the record may be in a stream that a producer revived between two attempts of a deletion."""
        deletion = incarnation.deletion
        is_repeated = it.number == 0 and deletion.value == "repeated"
        return is_repeated and deletion.began < it.ended and self.sent(it) < deletion.ended

    def is_unobserved(self, it: Event) -> bool:
        """Returns whether the record may belong to an incarnation of which there is no copy."""
        if any(self.may_be_revived(it, each) for each in self.incarnations):
            return True
        # A run that fails makes no last copy.
        last = self.incarnations[-1]
        return last.began < it.ended and self.last_copy <= last.previous_deletion.ended

    def check_records(self) -> Iterator[Anomaly]:
        """An acknowledged or read record is at its offset, in an incarnation that existed while it was in flight."""
        for it in select(self.events, "acked", "read"):
            sent = self.sent(it)
            possible = {at: each for at, each in enumerate(self.incarnations) if each.overlaps(sent, it.ended)}
            if found := [at for at, each in possible.items() if each.has(it)]:
                self.sources[it] = found[-1]
            elif found := [at for at, each in possible.items() if each.may_end_with(it, sent)]:
                self.sources[it] = found[-1]
                if not lacks_offset(it):
                    possible[found[-1]].log[it.offset] = it
                yield Anomaly("record deleted before a copy", it)
            elif self.is_unobserved(it):
                yield Anomaly("record of an uncopied topic", it)
            elif it.kind == "read":
                yield Anomaly("wrong read", it)
            else:
                copies = [record.offset for each in possible.values() for record in each.copies_of(it.value)]
                yield Anomaly("wrong offset" if copies else "lost write", it, f"stored at {copies}")
            # A retry may store a record in the successor too, but then the successor acknowledges it.
            if (
                found
                and it.kind == "acked"
                and any(possible[at].copies_of(it.value) for at in possible if at > found[-1])
            ):
                yield Anomaly(
                    "wrong offset", it, "that is the deleted topic's offset, and the successor has the record"
                )

    def may_be_overtaken(self, report: Event, incarnation: Incarnation) -> bool:
        """Java sends later batches to a new leader at once, and a successor accepts any batch as the first."""
        if ".java." not in report.client:
            return False
        if report.began < incarnation.previous_deletion.ended or self.may_be_revived(report, incarnation):
            return True
        first = next(it for _, it in sorted(incarnation.log.items()) if producer_of(it) == report.client)
        return report.began < incarnation.created and number_of(report) < number_of(first)

    def check_order(self) -> Iterator[Anomaly]:
        endings = select(self.history, "failed", "closed")
        reports = select(self.events, "acked", "failed")
        for each in self.incarnations:
            for found in check_order(reports, [each.log[it] for it in sorted(each.log)], endings):
                is_overtaken = found.kind == "reordered write" and self.may_be_overtaken(found.event, each)
                yield found._replace(kind="overtaken batch") if is_overtaken else found

    def check_offsets(self, own: list[Event]) -> Iterator[Anomaly]:
        """A deletion removes the group's offsets."""
        attempts = split(select(own, "committed", "uncertain"), lambda it: it.offset)
        for it in select(own, "found"):
            current = next(each for each in self.incarnations if it.began < each.deletion.ended)
            possible = (each for each in attempts[it.offset] if each.began < it.ended)
            if it.offset >= 0 and not any(may_reach(each, current) for each in possible):
                yield Anomaly("surviving commit", it, f"after {current.previous_deletion}")

    def check_reads(self, own: list[Event]) -> Iterator[Anomaly]:
        """A group reads each incarnation from its first record, in order and without gaps."""
        previous: Event | None = None
        assigned = -math.inf
        unread = [0] * len(self.incarnations)
        for it in own:
            if it.kind == "assigned":
                assigned = it.ended
            if it.kind != "read":
                continue
            if (at := self.sources.get(it)) is not None:
                current = self.incarnations[at]
                is_continuing = previous is not None and previous.ended > assigned and previous in self.sources
                if (due := current.first_from(unread[at])) < it.offset:
                    yield Anomaly(self.classify_skip(own, it, previous, assigned), it, f"{due} was due")
                elif previous and is_continuing and (at, it.offset) <= (self.sources[previous], previous.offset):
                    yield Anomaly("repeated read", it, f"after {previous}")
                unread[at] = max(unread[at], it.offset + 1)
            previous = it

    def classify_skip(self, own: list[Event], read: Event, previous: Event | None, assigned: float) -> str:
        """Kafka cannot detect a position from a deleted topic if the successor has it by the next fetch."""
        current = self.incarnations[self.sources[read]]
        is_copied = current.copy is not None and read.offset < current.copy.offset
        report = self.reports.get(read.value)
        if not is_copied and self.may_be_revived(report if report and report.kind == "acked" else read, current):
            return "record of an uncopied topic"
        deletion = current.previous_deletion
        # The member has kept its position, or has fetched a commit of it that reached the successor.
        commits = [it for it in select(own, "committed", "uncertain") if it.began < read.ended]
        positions = [it.offset for it in commits if may_reach(it, current)]
        if previous and assigned < deletion.ended:
            positions.append(previous.offset + 1)
            if previous.ended < assigned:
                positions += [it.offset for it in select(commits, "committed")[-1:]]
        if all(current.first_from(it) != read.offset for it in positions):
            return "skipped record"
        last_skipped = current.log[max(it for it in current.log if it < read.offset)]
        outside_seconds = max(current.began, self.sent(last_skipped)) - deletion.ended
        is_calm = any(it.began <= deletion.began <= it.ended for it in select(self.history, "calm"))
        if not is_calm or outside_seconds < NOTICE_SECONDS:
            return "position inside the successor"
        errors = (it for it in select(self.history, "unknown") if it.client == read.client)
        return "reported skip" if any(deletion.began < it.ended < read.ended for it in errors) else "skipped record"


def may_reach(commit: Event, incarnation: Incarnation) -> bool:
    """Returns whether the commit was still in flight when the incarnation began."""
    return commit.ended + (SESSION_SECONDS if commit.kind == "uncertain" else 0) > incarnation.began


def writes_to_vanished_partition(history: list[Event], crash: Event) -> bool:
    """Returns whether the client's last failure before the crash was in a partition that the topic then lacked."""
    failures = [it for it in select(history, "failed") if it.client == crash.client and it.ended < crash.ended]
    deletions = [it.ended for it in select(history, "deleted")]
    start = max((it for it in deletions if it <= crash.ended), default=-math.inf)
    end = min((it for it in deletions if it > crash.ended), default=math.inf)
    partitions = {it.number for it in select(history, "copied") if start < it.ended <= end}
    return bool(failures and partitions) and failures[-1].number > max(partitions)


def is_stranded(history: list[Event], member: str, now: float) -> bool:
    """Returns whether the member still has an empty assignment that it made while the topic was deleted.

    librdkafka joins again only if the number of partitions differs between two of its periodic requests for metadata.
    It does not compare the metadata from which it has made the assignment.
    """
    own = [it for it in select(history, "assigned", "unassigned", "closed") if it.client == member]
    if not own or (last := own[-1]).kind != "unassigned":
        return False
    deletions, creations = select(history, "deleted"), select(history, "created")[1:]
    if not creations or now < max(last.ended, creations[-1].ended) + NOTICE_SECONDS:
        return False
    absences = zip(deletions, creations, strict=False)
    return any(deletion.began < last.ended < creation.ended + ASSIGNMENT_SECONDS for deletion, creation in absences)


def check_failures(history: list[Event]) -> Iterator[Anomaly]:
    """A patient producer fails only with an unknown topic, between a deletion and its first record in the successor."""
    unknown = {it.value for it in select(history, "unknown")}
    deletions = select(history, "deleted")
    acked = split(select(history, "acked"), lambda it: it.client)
    for it in select(history, "crashed", "failed"):
        if it.kind == "failed" and it.client.endswith(".hasty"):
            continue
        if it.kind == "crashed" and LIBRDKAFKA_BUG in it.value and writes_to_vanished_partition(history, it):
            yield Anomaly("bug of librdkafka", it)
            continue
        deletion = max((each for each in deletions if each.began < it.ended), default=None)
        is_unaware = deletion and not any(
            deletion.ended < ack.began and ack.ended < it.began for ack in acked[it.client]
        )
        yield Anomaly(
            "unknown topic" if it.kind == "failed" and it.value in unknown and is_unaware else "final error", it
        )


def analyse_recreation(history: Iterable[Event]) -> Iterator[Anomaly]:
    ordered = sorted(history, key=lambda it: it.ended)
    yield from check_failures(ordered)
    yield from (Anomaly("bug of librdkafka", it) for it in select(ordered, "stranded"))
    for number in {it.number for it in ordered} - {-1}:
        partition = PartitionHistory(ordered, number)
        yield from partition.check_copies()
        yield from partition.check_records()
        yield from check_missing_offsets(select(partition.events, "acked", "failed"))
        yield from partition.check_order()
        for own in split(partition.events, lambda it: it.client).values():
            yield from partition.check_offsets(own)
            yield from partition.check_reads(own)
