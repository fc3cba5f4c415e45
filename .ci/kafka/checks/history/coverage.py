"""Counts the operations that some checks depend on. A history with too few of them proves nothing."""

import bisect
import math
from collections import Counter
from collections.abc import Iterable, Iterator

from .analysis import last_before, select, split
from .events import PLAIN, Event, is_idempotent

# What the shortest run must have. Each minute of repeated faults requires as many again.
MINIMUMS = {
    "writes without idempotence": 200,
    "joined appends": 10,
    "refused writes": 10,
    "unchanged commits": 40,
    "commits after a rewind": 4,
    "unchanged commits after a seek": 3,
}


def classify_commits(events: list[Event]) -> Iterator[str]:
    """Names the successful commits in a member's idle partition that a fetch has verified before the next commit."""
    attempts, seeks, fetches = (
        select(events, "committed", "uncertain"),
        select(events, "moved"),
        select(events, "found"),
    )
    for index, it in enumerate(attempts[2:], 2):
        older, previous = attempts[index - 2 : index]
        if it.kind != "committed" or previous.kind != "committed":
            continue
        fetch = last_before(fetches, attempts[index + 1].began if index + 1 < len(attempts) else math.inf)
        if fetch is None or fetch.began < it.ended:
            continue
        if previous.offset < it.offset == older.offset:
            yield "commits after a rewind"
        elif previous.offset == it.offset:
            yield "unchanged commits"
            if (seek := last_before(seeks, it.began)) and previous.began < seek.ended:
                # A different offset during the seek is written in any case.
                since = bisect.bisect_left(attempts, seek.began, key=lambda attempt: attempt.ended) - 1
                if since >= 0 and all(each.offset == it.offset for each in attempts[since:index]):
                    yield "unchanged commits after a seek"


def count_operations(history: Iterable[Event]) -> Counter[str]:
    ordered = sorted(history, key=lambda it: it.ended)
    counts: Counter[str] = Counter()
    counts["writes without idempotence"] = sum(not is_idempotent(it.client) for it in select(ordered, "acked"))
    # The logs are read repeatedly.
    counts["joined appends"] = len({(it.partition, it.offset) for it in select(ordered, "joined")})
    counts["refused writes"] = sum(it.client.endswith(f".{PLAIN}") for it in select(ordered, "refused"))
    for events in split((it for it in ordered if it.is_idle), lambda it: (it.identity, it.partition)).values():
        counts.update(classify_commits(events))
    return counts


def too_rare(counts: Counter[str], minutes: float) -> list[str]:
    return [name for name, minimum in MINIMUMS.items() if counts[name] < minimum * (1 + minutes)]
