"""Sums by key in a Faust table. `checks/tables.py` describes the input and the output."""

import os
import ssl
import sys
from collections.abc import AsyncIterable
from typing import Any

# It is installed apart from the other libraries.
import faust  # type: ignore[import-not-found]

tls = ssl.create_default_context(cafile=os.environ["KAFKA_CA"])
application = faust.App(
    "totals",
    broker=[f"kafka://{it}" for it in os.environ["KAFKA_BROKERS"].split(",")],
    broker_credentials=faust.SASLCredentials(username="token", password=os.environ["KAFKA_TOKEN"], ssl_context=tls),
    broker_session_timeout=10,
    store="rocksdb://",
    topic_partitions=int(os.environ["PARTITIONS"]),
    web_enabled=False,
)
sums = application.Table("sums", default=int)


async def apply(changes: AsyncIterable[dict[str, Any]]) -> None:
    async for change in changes:
        key = change["key"]
        if change["amount"] is None:
            del sums[key]
        else:
            sums[key] += change["amount"]
        print(key, sums[key] if key in sums else None)  # noqa: SIM401 (`get` would return the table's default)


application.agent(application.topic("changes"))(apply)
application.finalize()
faust.Worker(
    application, loglevel="info", logfile=sys.stderr, quiet=True, redirect_stdouts=False
).execute_from_commandline()
