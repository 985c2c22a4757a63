"""Four transactions with a Python client. conformance/transactions_clients_test.go describes them."""

import asyncio
import sys

import aiokafka
import confluent_kafka
import kafka


def with_confluent(addresses: str, name: str) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": addresses, "transactional.id": name})
    producer.init_transactions()
    group = confluent_kafka.Consumer({"group.id": name}).consumer_group_metadata()
    for n in range(1, 5):
        producer.begin_transaction()
        producer.produce(name, str(n))
        producer.flush()
        producer.send_offsets_to_transaction([confluent_kafka.TopicPartition(name, 0, n)], group)
        (producer.commit_transaction if n % 2 else producer.abort_transaction)()


def with_kafka_python(addresses: str, name: str) -> None:
    producer = kafka.KafkaProducer(bootstrap_servers=addresses.split(","), transactional_id=name)
    producer.init_transactions()
    for n in range(1, 5):
        producer.begin_transaction()
        producer.send(name, str(n).encode()).get()
        producer.send_offsets_to_transaction({kafka.TopicPartition(name, 0): kafka.OffsetAndMetadata(n, "", -1)}, name)
        (producer.commit_transaction if n % 2 else producer.abort_transaction)()
    producer.close()


async def with_aiokafka(addresses: str, name: str) -> None:
    async with aiokafka.AIOKafkaProducer(bootstrap_servers=addresses, transactional_id=name) as producer:
        for n in range(1, 5):
            await producer.begin_transaction()
            await producer.send_and_wait(name, str(n).encode())
            await producer.send_offsets_to_transaction({aiokafka.TopicPartition(name, 0): n}, name)
            await (producer.commit_transaction if n % 2 else producer.abort_transaction)()


def main() -> None:
    addresses, name = sys.argv[1:]
    if name == "aiokafka":
        asyncio.run(with_aiokafka(addresses, name))
    else:
        {"confluent-kafka": with_confluent, "kafka-python": with_kafka_python}[name](addresses, name)


if __name__ == "__main__":
    main()
