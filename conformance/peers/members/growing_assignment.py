"""A librdkafka consumer whose assignment keeps changing while it asks for its group's offset.

Usage: growing_assignment.py ADDRESSES GROUP TOPIC

It prints "grown" after each change, and "read 0 OFFSET VALUE" for the records of partition 0.
"""

import itertools
import sys

from confluent_kafka import Consumer, TopicPartition


def main() -> None:
    address, group, topic = sys.argv[1:]
    consumer = Consumer(
        {"bootstrap.servers": address, "group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    )
    consumer.incremental_assign([TopicPartition(topic, 0)])
    for number in itertools.count():
        record = consumer.poll(0.2)
        if record is None:
            # A partition with an explicit offset needs no OffsetFetch of its own.
            consumer.incremental_assign([TopicPartition("missing", number, 0)])
            sys.stdout.write("grown\n")
        elif not record.error():
            sys.stdout.write(f"read 0 {record.offset()} {record.value()!r}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
