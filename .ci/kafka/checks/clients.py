"""Runs the client libraries as processes with one command line: `DRIVER COMMAND TOPIC[,TOPIC] [SETTING=VALUE...]`.

| command  | what the driver does                                                                                |
|----------|-----------------------------------------------------------------------------------------------------|
| produce  | writes each line `KEY VALUE` of stdin to each topic, idempotently, and prints acknowledged records  |
| consume  | prints records until SIGTERM, and then commits and leaves the group                                 |
| pace     | sends `records` at `rate` a second with the library's defaults, and prints each delay in seconds    |
| create   | creates the topic, with the setting `partitions`                                                    |
| delete   | deletes the topic                                                                                   |
| transact | starts a transactional producer                                                                     |

A record is printed as `TOPIC PARTITION OFFSET KEY VALUE`. kcat and kafkajs print no acknowledgements.
"""

import itertools
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from local_agents import ROOT, Fleet, wait_for

from .cluster import Cluster, Record

DRIVERS = f"{ROOT}/.ci/kafka/drivers"
# The optimising compiler would take the processor from the agents.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
ALL_CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
CODECS = {
    **dict.fromkeys(["kcat", "confluent", "kafka_python", "aiokafka", "java"], ALL_CODECS),
    "kafkajs": ["none", "gzip"],
}

numbers = itertools.count(1)


class Process:
    """A program whose stdout goes to a file, and its stderr to the fleet's log."""

    def __init__(self, fleet: Fleet, name: str, command: Sequence[str], environment: Mapping[str, str]) -> None:
        self.fleet, self.name = fleet, f"{name}-{next(numbers)}"
        self.output = Path(fleet.home, f"{self.name}.out")
        self.output.touch()
        redirected = ["sh", "-c", 'exec "$@" >"$0"', str(self.output), *command]
        environment = {**environment, "PYTHONUNBUFFERED": "1"}
        self.process = fleet.run(self.name, redirected, env=environment, stdin=subprocess.PIPE)

    def send(self, lines: Iterable[str]) -> None:
        assert self.process.stdin
        # `lines` and `finish` report the exit.
        with suppress(BrokenPipeError):
            self.process.stdin.write("".join(f"{line}\n" for line in lines).encode())
            self.process.stdin.flush()

    def close_input(self) -> None:
        assert self.process.stdin
        with suppress(BrokenPipeError):
            self.process.stdin.close()

    def log(self) -> str:
        return self.fleet.log(self.name)

    def lines(self) -> list[str]:
        """Returns the complete lines so far. Fails if the program has failed."""
        if self.name in self.fleet.started and self.process.poll():
            raise SystemExit(f"{self.name} exited with {self.process.returncode}")
        return self.output.read_text().split("\n")[:-1]

    def records(self) -> list[Record]:
        return [Record(it[0], int(it[1]), int(it[2]), it[3], it[4]) for it in map(str.split, self.lines())]

    def wait_for_lines(self, count: int) -> None:
        wait_for(f"{self.name} prints {count} lines", lambda: len(self.lines()) >= count)

    def finish(self, patience: float = 60) -> None:
        """Closes stdin, and waits until the program has exited without an error."""
        self.close_input()
        wait_for(f"{self.name} exits", lambda: self.process.poll() is not None, patience)
        self.lines()
        del self.fleet.started[self.name]

    def stop(self) -> None:
        self.process.terminate()
        self.finish()


def kcat(cluster: Cluster, *args: str, token: str | None = None) -> list[str]:
    return ["kcat", *(f"-X{name}={value}" for name, value in cluster.librdkafka(token).items()), *args]


def start(
    cluster: Cluster, library: str, command: str, topics: Sequence[str], *settings: str, token: str | None = None
) -> Process:
    """Starts a driver. kcat produces only to the first topic."""
    if library == "kcat":
        group = dict(it.split("=") for it in settings).get("group.id", "")
        mode = {
            "produce": ["-P", "-K", " ", "-Xenable.idempotence=true", "-t", topics[0]],
            "consume": ["-u", "-f", r"%t %p %o %k %s\n", "-Xauto.offset.reset=earliest", "-G", group, *topics],
            "transact": ["-P", "-Xtransactional.id=payments", "-t", topics[0]],
        }[command]
        line = kcat(cluster, *(f"-X{it}" for it in settings), *mode, token=token)
    else:
        others = {"java": [*JAVA, "WithJava"], "kafkajs": ["node", f"{DRIVERS}/with_kafkajs.mjs"]}
        driver = others.get(library, [sys.executable, f"{DRIVERS}/with_{library}.py"])
        line = [*driver, command, ",".join(topics), *settings]
    return Process(cluster.fleet, f"{library}-{command}", line, cluster.environment(token))


class Load:
    """Numbered records, of which every producer gets the same."""

    def __init__(self, producers: Mapping[str, Process]) -> None:
        self.producers, self.sent = producers, 0

    def send(self, count: int) -> None:
        for name, producer in self.producers.items():
            producer.send(f"key-{it % 997} {name}:{it}" for it in range(self.sent, self.sent + count))
        self.sent += count

    @contextmanager
    def running(self, per_second: int) -> Iterator[None]:
        """Sends records during the block, and then waits until all are acknowledged."""
        stop = threading.Event()

        def feed() -> None:
            while not stop.wait(0.02):
                self.send(per_second // 50)

        feeder = threading.Thread(target=feed, daemon=True)
        feeder.start()
        try:
            yield
        finally:
            stop.set()
        feeder.join()
        for producer in self.producers.values():
            producer.finish(180)


def expect_equal(what: str, found: Sequence[object], expected: Sequence[object]) -> None:
    for index, (one, other) in enumerate(itertools.zip_longest(found, expected)):
        if one != other:
            raise SystemExit(f"{what}: item {index} of {len(expected)} is {one}, and should be {other}")


def by_partition(records: Iterable[Record]) -> list[Record]:
    """Groups records by partition, and keeps their order within each."""
    return sorted(records, key=lambda it: (it.topic, it.partition))
