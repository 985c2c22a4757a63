"""A group member on pykafka's BalancedConsumer.

conformance/zookeeper_libraries_test.go describes the arguments and the output.
"""

import logging
import signal
import sys
import time
from threading import Event

from pykafka import BalancedConsumer, KafkaClient


def say(*words: object) -> None:
    """Print a line with one write, so that those of two threads do not mix."""
    sys.stdout.write(" ".join(map(str, words)) + "\n")
    sys.stdout.flush()


def rebalanced(consumer: BalancedConsumer, _old: dict[int, int], new: dict[int, int]) -> None:
    say("owns", consumer._consumer_id.decode(), *new)


def main() -> None:
    zookeeper, group, topic, session_ms = sys.argv[1:]
    logging.basicConfig(level=logging.INFO)
    stop = Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    client = KafkaClient(zookeeper_hosts=zookeeper)
    consumer = client.topics[topic].get_balanced_consumer(
        group,
        zookeeper_connect=zookeeper,
        zookeeper_connection_timeout_ms=int(session_ms),
        auto_commit_enable=True,
        auto_commit_interval_ms=200,
        post_rebalance_callback=rebalanced,
    )
    while not stop.is_set():
        if message := consumer.consume(block=False):
            say("read", message.partition_id, message.offset, message.value.decode())
        else:
            time.sleep(0.05)
    consumer.stop()


if __name__ == "__main__":
    main()
