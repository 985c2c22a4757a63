#!/usr/bin/env bash
# Writes data-214069f.tar.gz, the data directory that TestReleasedData opens.
# Needs kcat, GNU tar, and a muster built from commit 214069f:
#
#   ./data-214069f.sh path/to/muster
#
# The archive stands for data that users have. Never write it with a newer binary.
set -euo pipefail
muster=$(realpath "$1")
archive=$(realpath "$(dirname "$0")")/data-214069f.tar.gz
kafka=127.0.0.1:9492
export MUSTER_ETCD_ENDPOINTS=http://127.0.0.1:9479

work=$(mktemp -d)
trap 'jobs -pr | xargs -r kill -9; rm -rf "$work"' EXIT
cd "$work"

await() {
  for _ in {1..600}; do
    "$@" && return
    sleep 0.1
  done
  echo "timed out: $*" >&2
  return 1
}
produce() { kcat -P -m 60 -b $kafka -K : -X linger.ms=500 "$@"; }
# The padding makes compression worthwhile; otherwise kcat leaves it out.
records() { for i in {0..9}; do printf 'key%d:%s %0100d\n' "$i" "$1" "$i"; done; }

# Retention is off or a century, so that the archive does not expire.
"$muster" server --data-dir data --listen $kafka --etcd-listen-client $MUSTER_ETCD_ENDPOINTS \
  --etcd-listen-peer http://127.0.0.1:9480 --session-timeout 60s \
  --offsets-topic-num-partitions 2 --offsets-retention-minutes 52560000 >server.out &
server=$!
await grep -qs ^ready server.out

"$muster" topics create shards --partitions 3 --no-log
"$muster" topics create orders --partitions 2 --config retention.ms=-1 --config max.message.bytes=20000
for codec in none gzip snappy lz4 zstd; do
  records $codec | produce -t orders -p 0 -z $codec -H "codec=$codec"
done
records idempotent | produce -t orders -p 1 -X enable.idempotence=true

# Compaction removes offsets 0 and 2.
"$muster" topics create accounts --partitions 1 --config cleanup.policy=compact --config segment.ms=1000 \
  --config min.cleanable.dirty.ratio=0.01
printf '%s\n' a:1 b:1 a:2 a:3 | produce -t accounts
sleep 2 # longer than segment.ms
echo c:1 | produce -t accounts
compacted() { [[ $(kcat -C -q -e -b $kafka -t accounts -f '%o ') == '1 3 4 ' ]]; }
await compacted

offsets() { printf '/consumers/%s/offsets/orders/1-%d:%d\n' "$1" 0 "$2" "$1" 1 "$3" >offsets.txt; }
offsets in-registry 11 1
"$muster" offsets import offsets.txt --store registry
offsets in-topic 22 2
"$muster" offsets import offsets.txt --store topic

# A migration stops in phase dual only if the group has a member. The fixed id
# keeps the host name out of the data.
"$muster" consume --group migrating --topic orders --from-beginning --set consumer.id=member >consumer.out &
consumer=$!
consumed() { [[ $(wc -l <consumer.out) -eq 60 ]]; }
await consumed
"$muster" offsets migrate migrating
kill $consumer
wait $consumer

# A clean stop would empty the journal.
kill -9 $server
wait $server || true

# etcd reserves 64 MB of zeros in its WAL file, and as much in a .tmp file for the next one.
cp -a --sparse=always data sparse
tar -c -C sparse --sparse --exclude='*.tmp' --sort=name --owner=0 --group=0 --numeric-owner . | gzip -9n >"$archive"
