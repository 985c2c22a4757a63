"""Members on librdkafka with stock settings.

bench/figures/groups_herd.go describes the arguments and the output.
"""

import os
import sys
from threading import Thread

from confluent_kafka import Consumer, TopicPartition

PROTOCOLS: dict[str, dict[str, str]] = {
    "eager": {},
    "cooperative": {"partition.assignment.strategy": "cooperative-sticky"},
    "consumer": {"group.protocol": "consumer"},
}


def consume(name: str, address: str, group: str, topic: str, protocol: str) -> None:
    unread: set[int] = set()

    def say(verb: str, numbers: list[int]) -> None:
        os.write(1, " ".join([verb, name, *map(str, numbers)]).encode() + b"\n")

    def assigned(_: Consumer, partitions: list[TopicPartition]) -> None:
        unread.update(p.partition for p in partitions)
        say("assigned", [p.partition for p in partitions])

    def revoked(_: Consumer, partitions: list[TopicPartition]) -> None:
        say("revoked", [p.partition for p in partitions])

    consumer = Consumer({"bootstrap.servers": address, "group.id": group, **PROTOCOLS[protocol]})
    consumer.subscribe([topic], on_assign=assigned, on_revoke=revoked)
    while True:
        record = consumer.poll(1)
        number = None if record is None or record.error() else record.partition()
        if number is not None and number in unread:
            unread.remove(number)
            say("read", [number])


if __name__ == "__main__":
    for line in sys.stdin:
        Thread(target=consume, args=[line.strip(), *sys.argv[1:]]).start()
