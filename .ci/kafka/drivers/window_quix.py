"""`window_quix.py BROKER TIME...` writes a record for each time, and prints its hourly window and the count so far."""

import sys
from datetime import UTC, datetime, timedelta

# It is installed apart from the other libraries.
from quixstreams import Application  # type: ignore[import-not-found]


def show(window: dict[str, int]) -> None:
    print(f"{datetime.fromtimestamp(window['start'] / 1000, UTC):%Y-%m-%dT%H:%M}", window["value"])


broker, *times = sys.argv[1:]
application = Application(broker, consumer_group="hourly", auto_offset_reset="earliest")
topic = application.topic("clicks")
with application.get_producer() as producer:
    for time in times:
        producer.produce(topic.name, b"{}", b"page", timestamp=int(datetime.fromisoformat(time).timestamp() * 1000))
application.dataframe(topic).tumbling_window(timedelta(hours=1)).count().current().update(show)
application.run()
