"""Sums by key in the state of Quix Streams. `checks/tables.py` describes the input and the output."""

import os
from typing import Any

# It is installed apart from the other libraries.
from quixstreams import Application, State  # type: ignore[import-not-found]
from quixstreams.kafka import ConnectionConfig  # type: ignore[import-not-found]


def apply(change: dict[str, Any], state: State) -> None:
    if change["amount"] is None:
        state.delete("sum")
    else:
        state.set("sum", state.get("sum", 0) + change["amount"])
    print(change["key"], state.get("sum"))


connection = ConnectionConfig(
    bootstrap_servers=os.environ["KAFKA_BROKERS"],
    security_protocol="SASL_SSL",
    ssl_ca_location=os.environ["KAFKA_CA"],
    sasl_mechanism="PLAIN",
    sasl_username="token",
    sasl_password=os.environ["KAFKA_TOKEN"],
)
application = Application(
    connection,
    consumer_group="totals",
    auto_offset_reset="earliest",
    consumer_extra_config={"session.timeout.ms": 10_000},
)
application.dataframe(application.topic("changes")).update(apply, stateful=True)
application.run()
