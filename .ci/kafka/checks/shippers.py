"""Debezium copies changes from PostgreSQL to Kafka readers and a view, and rsyslog delivers lines."""

import json
import os
import shutil
import sqlite3
import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

from local_agents import Fleet, free_port, wait_for

from .admin_clients import DAY_MS, Admin
from .clients import JAVA, Process, expect_equal, kcat
from .cluster import Cluster, three_agents

# Only the key identifies a row, and only a tombstone deletes one.
MAPPING = """
schema = "CREATE TABLE stock (key text PRIMARY KEY NOT NULL, id integer, name text, count integer)"
[[on]]
sql = '''
DELETE FROM stock WHERE key = :key AND :value IS NULL;
REPLACE INTO stock SELECT :key, :value.payload.after.id, :value.payload.after.name, :value.payload.after.count
WHERE :value.payload.op IN ('c', 'u');
'''
"""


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


def mirror_stock(cluster: Cluster, sql: Callable[[str], str], engine: Process) -> None:
    """Follows the table `stock` through a topic of three shards into SQLite, and compares the two tables."""
    admin = Admin(cluster, "confluent", cluster.create_token("operator", "admin"))
    admin.expect(f"create shop.public.stock 3 retention.ms {DAY_MS}")
    topic = cluster.json("topic", "list")["topics"][0]["name"]
    sql("insert into stock select n, 'item ' || n, 0 from generate_series(1, 30) n")
    sql("update stock set count = id, name = nullif(name, 'item 4') where id % 2 = 0")
    sql("delete from stock where id % 3 = 0")
    sql("update stock set id = 100 where id = 1")
    sql("insert into stock values (3, 'returned', 1)")

    def is_complete() -> bool:
        engine.lines()
        return "returned" in cluster.ask("tail", "--topic", topic)

    wait_for("the last change arrives", is_complete, 120)
    records = cluster.tail("--topic", topic)
    tombstones = [it["shard"] for it in records if "kafka.null" in it["headers"]]
    expect_equal("the tombstones and their shards", [len(tombstones), len(set(tombstones))], [11, 3])

    database, mapping = f"{cluster.fleet.home}/stock.db", Path(cluster.fleet.home, "stock.toml")
    mapping.write_text(MAPPING)
    for mode in ("--until-end", "--check"):
        cluster.ask(
            "view", "sqlite", "--name=stock", f"--url={database}", f"--topic={topic}", f"--mapping={mapping}", mode
        )
    query = "select id || ' ' || coalesce(name, 'null') || ' ' || count from stock order by id"
    with closing(sqlite3.connect(database)) as view:
        rows = [row for (row,) in view.execute(query)]
    expect_equal("the view", rows, sql(query).splitlines())
    print(f"after {len(records)} records with {len(tombstones)} tombstones, the view has its source's {len(rows)} rows")


def check_debezium() -> None:
    with three_agents() as cluster:
        port = free_port()
        sql = start_postgres(cluster.fleet, port)
        sql("create table orders (id integer primary key, state text)")
        sql("create table stock (id integer primary key, name text, count integer)")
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
        mirror_stock(cluster, sql, engine)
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
