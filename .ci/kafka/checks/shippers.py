"""Debezium copies changes from PostgreSQL, and rsyslog delivers lines."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from local_agents import Fleet, free_port, wait_for

from .clients import JAVA, Process, expect_equal, kcat
from .cluster import Cluster, three_agents


def read(cluster: Cluster, stream: str, count: int, writer: Process) -> list[Any]:
    """Waits until the stream has this many records, and returns them as kcat reads them."""

    def is_complete() -> bool:
        writer.lines()
        return len(cluster.tail("--stream", stream)) >= count

    wait_for(f"{stream} has {count} records", is_complete, 120)
    reader = Process(cluster.fleet, "kcat", kcat(cluster, "-C", "-e", "-J", "-t", stream), cluster.environment())
    reader.finish()
    return [json.loads(line) for line in reader.lines()]


def start_postgres(fleet: Fleet, port: int) -> Callable[[str], str]:
    """Starts a server with logical replication, and returns a function that runs a statement."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda it: int(it.parent.name))
    data = Path(fleet.home, "postgres")
    data.mkdir(0o700)
    how: dict[str, Any] = {"cwd": data}
    if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
        how["user"] = "postgres"
        shutil.chown(data, "postgres")
    subprocess.check_output([programs / "initdb", "--no-sync", "--auth=trust", "--username=postgres", data], **how)
    settings = ["--wal_level=logical", "--listen_addresses=127.0.0.1", f"--port={port}", "--unix_socket_directories="]
    fleet.run("postgres", [f"{programs}/postgres", "-D", str(data), *settings], **how)
    address = ["--host=127.0.0.1", f"--port={port}", "--username=postgres"]
    wait_for("PostgreSQL serves", lambda: subprocess.run([programs / "pg_isready", "-q", *address]).returncode == 0)
    return lambda sql: subprocess.check_output([programs / "psql", *address, "-XAtc", sql], text=True).strip()


def check_debezium() -> None:
    with three_agents() as cluster:
        port = free_port()
        sql = start_postgres(cluster.fleet, port)
        sql("create table orders (id integer primary key, state text)")
        engine = Process(cluster.fleet, "debezium", [*JAVA, "WithDebezium", str(port)], cluster.environment())

        def is_streaming() -> bool:
            engine.lines()
            return bool(sql("select pid from pg_stat_replication where state = 'streaming'"))

        wait_for("Debezium follows the changes", is_streaming, 120)
        for statement in ("insert into orders values (7, 'new')", "update orders set state = 'paid'"):
            sql(statement)
        sql("delete from orders")

        found = []
        for record in read(cluster, "shop.public.orders", 4, engine):
            change = None if record["payload"] is None else json.loads(record["payload"])["payload"]
            found.append((json.loads(record["key"])["payload"], change and (change["op"], change["after"])))
        changes = [("c", {"id": 7, "state": "new"}), ("u", {"id": 7, "state": "paid"}), ("d", None), None]
        expect_equal("the changes", found, [({"id": 7}, change) for change in changes])
        print("Debezium delivered an insert, an update, a delete and its tombstone")
        # SIGKILL would leave the server's shared memory behind.
        cluster.fleet.kill(engine.name)
        cluster.fleet.started["postgres"].terminate()
        cluster.fleet.started["postgres"].wait()


def check_rsyslog() -> None:
    with three_agents() as cluster:
        home, lines = cluster.fleet.home, [f"line {number}" for number in range(1000)]
        settings = cluster.librdkafka()
        brokers = settings.pop("bootstrap.servers").split(",")
        Path(home, "lines").write_text("".join(f"{line}\n" for line in lines))
        Path(home, "rsyslog.conf").write_text(f"""
            global(workDirectory="{home}")
            module(load="imfile")
            module(load="omkafka")
            template(name="plain" type="string" string="%msg%")
            input(type="imfile" file="{home}/lines" tag="shop" ruleset="ship")
            ruleset(name="ship") {{
                action(type="omkafka" topic="syslog" template="plain" broker={json.dumps(brokers)}
                       confParam={json.dumps([f"{name}={value}" for name, value in settings.items()])})
            }}
            action(type="omfile" file="/dev/stderr")
        """)
        command = ["rsyslogd", "-n", "-f", f"{home}/rsyslog.conf", "-i", f"{home}/rsyslog.pid"]
        rsyslog = Process(cluster.fleet, "rsyslog", command, cluster.environment())
        expect_equal("the lines", [it["payload"] for it in read(cluster, "syslog", len(lines), rsyslog)], lines)
        print(f"rsyslog delivered {len(lines)} lines in order")
