"""A copier on confluent-kafka. conformance/login_copiers_test.go describes the arguments."""

import sys
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer


def check(error: KafkaError | None, *_: object) -> None:
    if error is not None:
        raise KafkaException(error)


def check_login(error: KafkaError) -> None:
    """End on a refused login, which librdkafka would repeat forever."""
    if error.code() == KafkaError._AUTHENTICATION:
        check(error)


def main() -> None:
    group, source, target, count, *rest = sys.argv[1:]
    settings: dict[str, Any] = dict(setting.split("=", 1) for setting in rest)
    settings["error_cb"] = check_login
    consumer = Consumer(settings | {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"})
    producer = Producer(settings | {"enable.idempotence": True})
    consumer.subscribe([source])
    left = int(count)
    while left > 0:
        records = consumer.consume(left, timeout=0.05)
        for r in records:
            check(r.error())
            producer.produce(target, r.value(), on_delivery=check)
        if records:
            producer.flush()
            consumer.commit(asynchronous=False)
        left -= len(records)
    consumer.close()


if __name__ == "__main__":
    main()
