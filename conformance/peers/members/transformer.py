"""A transformer on confluent-kafka. conformance/transactions_jobs_test.go describes it."""

import itertools
import sys
import time
from collections.abc import Callable

from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition


def retry(call: Callable[[], object]) -> None:
    while True:
        try:
            call()
            return
        except KafkaException as e:
            if not e.args[0].retriable():
                raise


def transact(producer: Producer, membership: object, group: str, records: list[Message], commit: bool) -> bool:
    """Write the records and their offsets in a transaction, and return whether it has committed."""
    ends = {r.partition() or 0: (r.offset() or 0) + 1 for r in records}
    offsets = [TopicPartition(f"{group}-in", partition, end) for partition, end in ends.items()]
    producer.begin_transaction()
    try:
        for r in records:
            producer.produce(f"{group}-out", (r.value() or b"").upper(), r.key())
        retry(lambda: producer.send_offsets_to_transaction(offsets, membership))
        time.sleep(0.1)
        if commit:
            retry(producer.commit_transaction)
            return True
    except KafkaException as e:
        if not e.args[0].txn_requires_abort():
            raise
    retry(producer.abort_transaction)
    return False


def main() -> None:
    addresses, group, transactional_id = sys.argv[1:]
    # docs/compatibility.md says why the recovery strategy is set.
    common = {"bootstrap.servers": addresses, "reconnect.backoff.max.ms": 500, "metadata.recovery.strategy": "none"}
    producer = Producer(common | {"transactional.id": transactional_id, "transaction.timeout.ms": 10_000})
    retry(producer.init_transactions)
    member = {"group.id": group, "session.timeout.ms": 6000, "heartbeat.interval.ms": 500}
    consumer = Consumer(common | member | {"enable.auto.commit": False, "auto.offset.reset": "earliest"})
    # Records stay here until they are committed, or their partitions are revoked.
    records: list[Message] = []
    membership: object = None

    def assigned(*_: object) -> None:
        # Offsets are committed with the generation in which their records were read.
        nonlocal membership
        membership = consumer.consumer_group_metadata()

    consumer.subscribe([f"{group}-in"], on_assign=assigned, on_revoke=lambda *_: records.clear())
    for n in itertools.count(1):
        while (record := consumer.poll(0 if records else 0.1)) is not None:
            if record.error() is None:
                records.append(record)
        if records and transact(producer, membership, group, records, commit=n % 5 != 0):
            records.clear()


if __name__ == "__main__":
    main()
