"""A Quix Streams application that counts the records of each key, and stops after some number."""

import sys
from typing import Any

from quixstreams import Application


def count(row: dict[str, str], state: Any) -> dict[str, Any]:
    state.set("count", state.get("count", 0) + 1)
    return {**row, "count": state.get("count")}


def main(servers: str, guarantee: str, folder: str, record_count: str) -> None:
    application = Application(
        broker_address=servers,
        consumer_group=f"word-counts.{guarantee}",
        auto_offset_reset="earliest",
        processing_guarantee=guarantee,
        state_dir=folder,
    )
    words = application.dataframe(application.topic(f"words.{guarantee}"))
    words.apply(count, stateful=True).to_topic(application.topic(f"counts.{guarantee}"))
    application.run(count=int(record_count))


if __name__ == "__main__":
    main(*sys.argv[1:])
