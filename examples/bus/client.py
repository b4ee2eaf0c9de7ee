"""An event bus for infrastructure: services publish by topic, and consumers listen by pattern."""

import json
import re

import confluent_kafka
from alluvium_client import Client, Consumer, Row

OBJECTS = "SELECT * FROM bus.objects ORDER BY object"
LEAD_TIMES = "SELECT * FROM bus.lead_times ORDER BY object"
DEPLOYS = """
    SELECT change, deployed_at, minutes FROM bus.deploys WHERE object = $1
    ORDER BY deployed_at DESC, change LIMIT 5"""
TOPICS = "SELECT * FROM bus.topics ORDER BY topic"
TIMELINE = "SELECT topic, change, author FROM bus.timeline ORDER BY at DESC, message_id"
DELIVERY_SECONDS = 120


class Bus:
    """`kafka` has the addresses of the nodes' Kafka listeners, separated by commas."""

    def __init__(self, db: Client, kafka: str) -> None:
        self.db = db
        self.producer = db.producer("bus", "bus.messages")
        settings = {"bootstrap.servers": kafka, "enable.idempotence": True}
        # Without a limit, the library waits longer and longer for a node that was down.
        settings |= {"reconnect.backoff.max.ms": 500, "enable.metrics.push": False, "log_level": 2}
        self.kafka = confluent_kafka.Producer(settings)

    def publish(self, messages: list[Row]) -> None:
        with self.producer:
            self.producer.extend(messages)

    def publish_through_kafka(self, messages: list[Row]) -> None:
        """Publishes as a service that knows only Kafka would."""
        outcomes: list[object] = []
        for message in messages:
            self.kafka.produce(
                "bus.messages",
                key=message["object"],
                value=json.dumps(message, default=str),
                on_delivery=lambda error, _: outcomes.append(error),
            )
        self.kafka.flush(DELIVERY_SECONDS)
        if missing := len(messages) - outcomes.count(None):
            raise ConnectionError(
                f"{missing} messages were not delivered: {set(map(str, outcomes))}"
            )

    def listen(self, name: str, pattern: str) -> Consumer:
        """Returns the messages that match a pattern and follow the consumer's last commit.

        As in AMQP, `*` stands for one word of a topic, and `#` for any number of words.

            with bus.listen("notifier", "org.example.*.build.#") as consumer:
                for events in consumer:
                    notify(events.rows())
                    consumer.commit(events)
        """
        wildcards = {"*": r"[^.]+\.", "#": r"([^.]+\.)*"}
        words = [wildcards.get(word) or re.escape(f"{word}.") for word in pattern.split(".")]
        return self.db.consume(
            "bus.messages", "topic || '.' ~ $1", f"^{''.join(words)}$", name=name
        )

    def page(self, service: str = "api") -> dict[str, list[Row]]:
        return {
            "State of each object": self.db.query(OBJECTS).rows(),
            "Lead time from merge to deploy": self.db.query(LEAD_TIMES).rows(),
            "Latest deploys": self.db.query(DEPLOYS, service).rows(),
            "Timeline": self.db.query(TIMELINE).rows(),
            "Topics": self.db.query(TOPICS).rows(),
        }
