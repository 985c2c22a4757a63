"""Reads partition 0 of topics from the start: `reader.py CLIENT ADDRESS`.

conformance/outsiders_test.go describes the lines of the input and the output.
"""

import asyncio
import hashlib
import sys
from collections.abc import Callable, Iterator
from itertools import islice

type Record = tuple[int, bytes | None, bytes | None]


def kafka_python(address: str, topic: str) -> Iterator[Record]:
    from kafka import KafkaConsumer, TopicPartition

    consumer = KafkaConsumer(bootstrap_servers=address, auto_offset_reset="earliest")
    consumer.assign([TopicPartition(topic, 0)])
    try:
        for record in consumer:
            yield record.offset, record.key, record.value
    finally:
        consumer.close()


def aiokafka(address: str, topic: str) -> Iterator[Record]:
    from aiokafka import AIOKafkaConsumer

    async def start() -> AIOKafkaConsumer:
        consumer = AIOKafkaConsumer(topic, bootstrap_servers=address, auto_offset_reset="earliest")
        await consumer.start()
        return consumer

    with asyncio.Runner() as runner:
        consumer = runner.run(start())
        try:
            while True:
                record = runner.run(consumer.getone())
                yield record.offset, record.key, record.value
        finally:
            runner.run(consumer.stop())


def confluent_kafka(address: str, topic: str) -> Iterator[Record]:
    from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, TopicPartition

    consumer = Consumer({"bootstrap.servers": address, "group.id": "reader", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    try:
        while True:
            if (record := consumer.poll(1)) is not None:
                if record.error():
                    raise KafkaException(record.error())
                yield record.offset() or 0, record.key(), record.value()
    finally:
        consumer.close()


def pykafka(address: str, topic: str) -> Iterator[Record]:
    from pykafka import KafkaClient

    client = KafkaClient(hosts=address)  # its topics have only a weak reference to it
    # Without that option the client drops each record that follows a gap, at Kafka too.
    consumer = client.topics[topic].get_simple_consumer(compacted_topic=True)
    try:
        for record in consumer:
            yield record.offset, record.partition_key, record.value
    finally:
        consumer.stop()


CLIENTS: dict[str, Callable[[str, str], Iterator[Record]]] = {
    "kafka-python": kafka_python,
    "aiokafka": aiokafka,
    "confluent-kafka": confluent_kafka,
    "pykafka": pykafka,
}


def text(data: bytes | None) -> str:
    if data is None:
        return "-"
    return "x" + data.hex() if len(data) <= 64 else "md5:" + hashlib.md5(data).hexdigest()


def main() -> None:
    client, address = sys.argv[1:]
    for line in sys.stdin:
        _, topic, _, _, count = line.split()
        for offset, key, value in islice(CLIENTS[client](address, topic), int(count)):
            print(topic, 0, offset, "?", text(key), text(value))


if __name__ == "__main__":
    main()
