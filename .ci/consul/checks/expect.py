"""Assertions that hold at once, eventually, or throughout a block."""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager


def equal(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise SystemExit(f"{what}: expected {expected!r}, got {actual!r}")


def eventually(what: str, read: Callable[[], object], expected: object, timeout: float = 90) -> None:
    deadline = time.monotonic() + timeout
    while (actual := read()) != expected and time.monotonic() < deadline:
        time.sleep(0.2)
    equal(what, actual, expected)


@contextmanager
def step(what: str) -> Iterator[None]:
    """Prints how long the block took."""
    began = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - began:.1f} s")


@contextmanager
def repeating(action: Callable[[], object], interval: float) -> Iterator[None]:
    """Repeats `action` in a thread during the block, and raises its exception afterwards."""
    done = threading.Event()

    def repeat() -> None:
        while not done.wait(interval):
            action()

    with ThreadPoolExecutor() as pool:
        thread = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
        thread.result()
