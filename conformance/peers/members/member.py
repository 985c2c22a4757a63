"""A group member on the Python client that the first argument names.

conformance/group_members_test.go describes the other arguments and the output.
"""

import asyncio
import logging
import signal
import struct
import sys
import time
from threading import Event
from typing import NamedTuple

import aiokafka
import confluent_kafka
import kafka
from aiokafka.coordinator.assignors import range as aio_range
from aiokafka.coordinator.assignors import roundrobin as aio_roundrobin
from aiokafka.coordinator.assignors.sticky import sticky_assignor as aio_sticky
from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor
from kafka.coordinator.assignors.range import RangePartitionAssignor
from kafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor
from kafka.coordinator.assignors.sticky.sticky_assignor import StickyPartitionAssignor

log = logging.getLogger("member")


class Arguments(NamedTuple):
    address: str
    group: str
    topic: str
    name: str
    assignor: str
    session_ms: str
    instance: str

    def settings(self) -> dict[str, object]:
        """Return the settings that all three clients share."""
        static = {"group_instance_id": self.instance} if self.instance else {}
        return {
            "bootstrap_servers": self.address,
            "group_id": self.group,
            "client_id": self.name,
            "session_timeout_ms": int(self.session_ms),
            "heartbeat_interval_ms": 500,
            "enable_auto_commit": False,
            "auto_offset_reset": "earliest",
            **static,
        }


def say(line: str) -> None:
    """Print a line with one write, so that those of two threads do not mix."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def run_kafka_python(args: Arguments, stop: Event) -> None:
    assignor = {
        "range": RangePartitionAssignor,
        "roundrobin": RoundRobinPartitionAssignor,
        "sticky": StickyPartitionAssignor,
        "cooperative-sticky": CooperativeStickyAssignor,
    }[args.assignor]

    # A rebalance listener would miss the cooperative rebalances that add no partition.
    class Reporting(assignor):  # type: ignore[misc, valid-type]  # the base is chosen at run time
        def on_assignment(self, assignment: object, generation: int) -> None:
            super().on_assignment(assignment, generation)
            say(f"assigned {generation}")

    consumer = kafka.KafkaConsumer(args.topic, partition_assignment_strategy=[Reporting], **args.settings())
    while not stop.is_set():
        try:
            batches = consumer.poll(timeout_ms=1000)
        except kafka.errors.KafkaConnectionError as error:
            log.warning("poll: %r", error)
            continue
        offsets = {}
        for partition, records in batches.items():
            for r in records:
                say(f"read {r.partition} {r.offset} {r.value.decode()}")
                offsets[partition] = kafka.OffsetAndMetadata(r.offset + 1)
        if not offsets:
            continue
        try:
            consumer.commit(offsets)
        except kafka.errors.KafkaError as error:
            log.warning("commit: %r", error)
            continue
        for partition, committed in offsets.items():
            say(f"committed {partition.partition} {committed.offset}")
    consumer.close()


async def run_aiokafka(args: Arguments, stop: Event) -> None:
    assignor = {
        "range": aio_range.RangePartitionAssignor,
        "roundrobin": aio_roundrobin.RoundRobinPartitionAssignor,
        "sticky": aio_sticky.StickyPartitionAssignor,
    }[args.assignor]
    consumer = aiokafka.AIOKafkaConsumer(partition_assignment_strategy=[assignor], **args.settings())

    class Listener(aiokafka.ConsumerRebalanceListener):
        def on_partitions_revoked(self, revoked: object) -> None:
            pass

        def on_partitions_assigned(self, assigned: object) -> None:
            say(f"assigned {consumer._coordinator.generation}")  # no public call gives it

    consumer.subscribe([args.topic], listener=Listener())
    async with consumer:
        while not stop.is_set():
            offsets = {}
            for partition, records in (await consumer.getmany(timeout_ms=200)).items():
                for r in records:
                    say(f"read {r.partition} {r.offset} {r.value.decode()}")
                    offsets[partition] = r.offset + 1
            if not offsets:
                continue
            try:
                await consumer.commit(offsets)
            except aiokafka.errors.KafkaError as error:
                log.warning("commit: %r", error)
                continue
            for partition, offset in offsets.items():
                say(f"committed {partition.partition} {offset}")


def run_confluent(args: Arguments, stop: Event) -> None:
    settings = {name.replace("_", "."): value for name, value in args.settings().items()}
    if args.assignor.startswith("server-"):
        del settings["session.timeout.ms"], settings["heartbeat.interval.ms"]
        settings |= {"group.protocol": "consumer", "group.remote.assignor": args.assignor.removeprefix("server-")}
    else:
        settings["partition.assignment.strategy"] = args.assignor
    consumer = confluent_kafka.Consumer(settings)

    def assigned(*_: object) -> None:
        # librdkafka serializes the metadata as a tag followed by the generation.
        tag, generation = struct.unpack_from("=7si", consumer.consumer_group_metadata())
        if tag != b"CGMDv2:":
            raise ValueError(f"unknown format of group metadata: {tag!r}")
        say(f"assigned {generation}")

    def commit(*_: object) -> None:
        try:
            for p in consumer.commit(asynchronous=False):
                if p.error is None and p.offset >= 0:
                    say(f"committed {p.partition} {p.offset}")
        except confluent_kafka.KafkaException as error:
            log.warning("commit: %r", error)

    consumer.subscribe([args.topic], on_assign=assigned, on_revoke=commit, on_lost=lambda *_: say("lost"))
    while not stop.is_set():
        # Unlike consume, poll never returns a record from before a rebalance callback.
        timeout = 0.2
        while (r := consumer.poll(timeout)) is not None:
            timeout = 0
            if r.error():
                log.warning("poll: %s", r.error())
            else:
                say(f"read {r.partition()} {r.offset()} {(r.value() or b'').decode()} {time.time_ns() // 1000}")
        if not timeout:
            commit()
    consumer.close()


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(message)s")
    client, args, stop = sys.argv[1], Arguments(*sys.argv[2:]), Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    if client == "aiokafka":
        asyncio.run(run_aiokafka(args, stop))
    else:
        {"kafka-python": run_kafka_python, "confluent-kafka": run_confluent}[client](args, stop)


if __name__ == "__main__":
    main()
