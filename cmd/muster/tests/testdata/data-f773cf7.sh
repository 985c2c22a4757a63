#!/usr/bin/env bash
# Writes data-f773cf7.tar.gz, which TestReleasedGroups opens. It has two data
# directories: one with __consumer_offsets on disk, and one with it in etcd.
# Needs kcat, GNU tar, a python3 with confluent-kafka and kazoo, and a muster
# built from commit f773cf7:
#
#   ./data-f773cf7.sh path/to/muster
#
# The archive stands for data that users have. Never write it with a newer binary.
set -euo pipefail
muster=$(realpath "$1")
archive=$(realpath "$(dirname "$0")")/data-f773cf7.tar.gz
kafka=127.0.0.1:9492 zookeeper=127.0.0.1:9481
export MUSTER_ETCD_ENDPOINTS=http://127.0.0.1:9479

work=$(mktemp -d)
trap 'jobs -pr | xargs -r kill -9; rm -rf "$work"' EXIT
cd "$work"

await() {
  for _ in {1..1200}; do
    "$@" && return
    sleep 0.1
  done
  echo "timed out: $*" >&2
  return 1
}

# members runs one member of each kind. The ZooKeeper member writes the nodes that
# the consumer of Kafka 0.8 writes. It prints its session once all have committed.
members() {
  exec python3 - $kafka $zookeeper <<'PY'
import json, sys
from confluent_kafka import Consumer, TopicPartition
from kazoo.client import KazooClient

def join(group: str, settings: dict[str, object], offsets: list[int]) -> Consumer:
    c = Consumer({"bootstrap.servers": sys.argv[1], "group.id": group, "enable.auto.commit": False, **settings})
    c.subscribe(["orders"])
    while len(c.assignment()) < 2:
        c.poll(0.1)
    c.commit(offsets=[TopicPartition("orders", p, o) for p, o in enumerate(offsets)], asynchronous=False)
    return c

classic = join("classic", {"group.protocol": "classic", "session.timeout.ms": 300000}, [3, 4])
consumer = join("consumer", {"group.protocol": "consumer"}, [5, 6])
zk = KazooClient(sys.argv[2], timeout=60)
zk.start()
registration = b'{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}'
zk.create("/consumers/old/ids/old_member", registration, ephemeral=True, makepath=True)
for p, offset in enumerate([b"7", b"8"]):
    zk.create(f"/consumers/old/owners/orders/{p}", b"old_member-0", ephemeral=True, makepath=True)
    zk.create(f"/consumers/old/offsets/orders/{p}", offset, makepath=True)
zk.create("/app/setting", b"kept", makepath=True)
print(json.dumps({"id": zk.client_id[0], "password": list(zk.client_id[1])}), flush=True)
while True:
    classic.poll(0.1)
    consumer.poll(0.1)
PY
}

for store in disk etcd; do
  # Retention is off or a century, so that the archive does not expire.
  "$muster" server --data-dir data/$store --listen $kafka --zookeeper-listen $zookeeper \
    --etcd-listen-client $MUSTER_ETCD_ENDPOINTS --etcd-listen-peer http://127.0.0.1:9480 \
    --session-timeout 60s --offsets-topic-num-partitions 2 --offsets-retention-minutes 52560000 >$store.out &
  server=$!
  await grep -qs ^ready $store.out

  "$muster" topics create __consumer_offsets --partitions 2 --config muster.store=$store
  "$muster" topics create orders --partitions 2 --config retention.ms=-1
  for partition in 0 1; do
    seq 0 9 | kcat -P -m 60 -b $kafka -t orders -p $partition -X linger.ms=500 -X enable.idempotence=true
  done
  members >data/$store-session.json &
  clients=$!
  await test -s data/$store-session.json

  # The last record of one partition is a tombstone.
  for group in stopped deleted; do
    printf '/consumers/%s/offsets/orders/1-%d:%d\n' $group 0 1 $group 1 2 >offsets.txt
    "$muster" offsets import offsets.txt --store topic
  done
  "$muster" groups delete deleted
  "$muster" registry backup data/$store-backup

  # The daemon ends first, so that it never learns that the members are gone.
  kill -9 $server
  wait $server || true
  kill -9 $clients
  wait $clients || true
done

# etcd reserves zeros in its WAL file, and as many in a .tmp file for the next one.
cp -a --sparse=always data sparse
tar -c -C sparse --sparse --exclude='*.tmp' --exclude=reserve --sort=name --owner=0 --group=0 --numeric-owner . | gzip -9n >"$archive"
