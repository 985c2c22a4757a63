package app

import (
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
)

// examplesOf returns the examples of c. A menu without its own has those of its first two commands.
func examplesOf(c *cli.Command) string {
	text := Examples[cmdline.FullName(c)]
	if text == "" && len(c.Commands) > 1 {
		return examplesOf(c.Commands[0]) + "\n\n" + examplesOf(c.Commands[1])
	}
	return strings.ReplaceAll(strings.TrimSpace(text), "\n#", "\n\n#")
}

// Examples has shell lines by command. The help never wraps them, so that they can be pasted.
var Examples = map[string]string{
	"muster": `
# See a group rebalance, on a temporary daemon
muster demo
# Run a daemon
muster server
# Check the cluster and its groups
muster status`,

	"muster server": `
# One node that stores records itself, with the web page
muster server --data-dir ./data --http 127.0.0.1:8080
# In front of Kafka, for consumers that leave its ZooKeeper
muster server --kafka kafka1:9092 --zookeeper-listen 127.0.0.1:2181 \
  --zookeeper-from zk1:2181/kafka
# One of several nodes on an existing etcd
muster server --broker-id 2 --listen 10.0.0.2:9092 \
  --listen-allow 10.0.0.0/24 --etcd-external http://etcd1:2379`,

	"muster agent": `
# On a further host of a secure cluster
muster agent --profile agents.profile
# With a socket of your own; give members the same variable
MUSTER_LOCAL_SOCKET=/tmp/agent.sock muster agent`,

	"muster status": `
# Check the cluster on this host
muster status
# Check another cluster from a script
muster status --profile prod -o json`,

	"muster recover": `
# Continue from the etcd data of this stopped node
muster recover --config muster.conf
# Restore a backup, if no node has etcd data
muster recover --config muster.conf --backup registry.backup`,

	"muster demo": `
# Play all scenes
muster demo
# Play two scenes without waiting
muster demo join kill --auto`,

	"muster topics create": `
# Six partitions that keep records for a day
muster topics create orders --partitions 6 --config retention.ms=86400000
# Partitions without records, for muster run
muster topics create shards --partitions 16 --no-log`,

	"muster topics list": `muster topics list`,

	"muster topics describe": `muster topics describe orders`,

	"muster topics alter": `
# Grow to 12 partitions
muster topics alter orders --partitions 12
# Keep records for an hour
muster topics alter orders --config retention.ms=3600000`,

	"muster topics delete": `muster topics delete orders`,

	"muster produce": `
# One record for each line
muster produce orders < orders.txt
# Lines of the form KEY:VALUE
muster produce orders -K : < orders.txt
# To one partition, with a header
echo hello | muster produce orders -p 2 -H source=test
# Delete a key in a compacted topic
echo user7: | muster produce users -K : -Z
# Replay what muster consume -o json has printed
muster produce orders --input json < orders.jsonl`,

	"muster consume": `
# Print the last 10 records of each partition, and exit
muster consume orders --tail 10 -e
# Print the records of one hour, and exit
muster consume orders --since 2026-12-01T03:00 --until 2026-12-01T04:00
# Read as a member of a group, and commit
muster consume orders --group shop
# Commit only what a program has finished
muster consume orders --group shop --exec ./ship-all`,

	"muster run": `
# Run one worker for each partition that this member owns
muster run --group indexers --topic shards -- ./worker {partition}`,

	"muster groups list": `
# The largest lag first
muster groups list --sort lag`,

	"muster groups describe": `muster groups describe shop`,

	"muster groups verify": `
# Wait for the rebalance after a deployment
muster groups verify shop --wait 1m`,

	"muster groups plan": `
# What would move if two members joined?
muster groups plan shop --add 2`,

	"muster groups history": `
# Why has this partition moved in the last hour?
muster groups history --since 10m
muster groups history shop --partition orders:3 --since 1h`,

	"muster groups watch": `
# Follow rebalances and commits
muster groups watch shop --offsets`,

	"muster groups owner": `
# Where do I send a call for this customer?
muster groups owner shop --topic orders --key customer-17`,

	"muster groups pause": `
# Stop one partition; the others go on
muster groups pause shop --topic orders:7 --reason 'bad record'`,

	"muster groups resume": `muster groups resume shop`,

	"muster groups drain": `
# Move one member's partitions to the others
muster groups drain shop web-2
# Empty a host in all groups, and take it back later
muster groups drain --host node-b --reason 'kernel upgrade'
muster groups drain --host node-b --undo`,

	"muster groups delete": `muster groups delete shop`,

	"muster offsets show": `muster offsets show shop`,

	"muster offsets lag": `muster offsets lag shop`,

	"muster offsets reset": `
# Preview a reset to two hours ago
muster offsets reset shop --to-time 2h
# Skip the record at the committed offset of partition 3
muster offsets reset shop --topic orders:3 --shift-by 1 --execute
# Preview a reset of all groups whose names begin with job-
muster offsets reset --match 'job-*' --to-latest`,

	"muster offsets undo": `muster offsets undo shop --execute`,

	"muster offsets export": `
# Save the offsets of both stores
muster offsets export --group shop --format json --file shop.json`,

	"muster offsets import": `
# Preview an import from ZooKeeper
muster offsets import --zookeeper zk1:2181/kafka --group shop --dry-run
# Import an export
muster offsets import shop.json`,

	"muster offsets delete": `
# Delete the offsets of one topic
muster offsets delete shop --topic orders`,

	"muster offsets migrate": `
# Preview the migration
muster offsets migrate shop --dry-run
# Copy the offsets to the topic; a running group starts dual commit
muster offsets migrate shop
# Several groups; one that fails does not stop the others
muster offsets migrate shop billing audit
# All groups whose names begin with job-
muster offsets migrate --match 'job-*'`,

	"muster offsets migrate status": `
# One group
muster offsets migrate status shop
# All groups whose names begin with job-
muster offsets migrate status --match 'job-*'`,

	"muster offsets migrate advance": `
# In phase dual: commit only to the topic from now on
muster offsets migrate advance shop`,

	"muster offsets migrate rollback": `
# In phase dual: commit only to the registry again
muster offsets migrate rollback shop`,

	"muster offsets release": `
# After all consumers of the group have stopped gracefully
muster offsets release shop`,

	"muster cutover status": `
# Before any daemon runs: what is there to move?
muster cutover status --zookeeper zk1:2181/kafka --kafka kafka1:9092
# Later: how far has it come?
muster cutover status
# One group, with all its hosts
muster cutover status shop
# All groups whose names begin with job-
muster cutover status --match 'job-*'`,

	"muster cutover take": `
# Move a group although a forgotten consumer is left in ZooKeeper
muster cutover take shop
# Before ZooKeeper is switched off: move the groups that nobody reads now
muster cutover take --all-idle`,

	"muster cutover copy-spout": `
# After the topology has stopped, for zkRoot /kafkastorm and id clicks
muster cutover copy-spout /kafkastorm/clicks`,

	"muster cutover ignore": `
muster cutover ignore 'console-consumer-*'`,

	"muster cutover verify": `
muster cutover verify shop
# only the moves that are not intact
muster cutover verify --exceptions`,

	"muster cutover accept": `
muster cutover accept --finding may-have-skipped --reason replayed shop
# these groups have offsets of a topic that they read years ago
muster cutover accept --former-topic clicks --match 'job-*'
# this old producer has been replaced
muster cutover accept --finding old-client --client billing@10.0.0.7
# Kafka's retention stays as it is
muster cutover accept --finding short-retention`,

	"muster cutover recommit": `
# After its consumers have stopped
muster cutover recommit shop
# All groups whose names begin with job-
muster cutover recommit --match 'job-*'`,

	"muster cutover finish": `
# Leave out the moves that are intact
muster cutover finish --exceptions`,

	"muster cutover return": `
# After the group's consumers at Muster have stopped
muster cutover return shop`,

	"muster brokers list": `muster brokers list`,

	"muster brokers describe": `muster brokers describe 2`,

	"muster brokers clients": `
# Which clients would Kafka 4 refuse?
muster brokers clients --old`,

	"muster brokers forget": `muster brokers forget 3`,

	"muster cluster init": `
# Three secure nodes
muster cluster init --name prod --dir prod node1 node2 node3
# In front of Kafka, for consumers that leave its ZooKeeper
muster cluster init --name prod --dir prod node1 node2 node3 \
  --kafka kafka1:9092 --zookeeper-from zk1:2181/kafka \
  --zookeeper-listen 2181 --zookeeper-allow 10.1.0.0/16
# Where the usual ports are taken; for ZooKeeper, change --zookeeper-listen
muster cluster init --name prod --dir prod node1 node2 node3 \
  --listen 19092 --listener 19093 --http 18080 \
  --etcd-listen-client 12379 --etcd-listen-peer 12380`,

	"muster cluster add": `
# One more node
muster cluster add node4 --dir prod
# A new address for a node
muster cluster add 10.0.0.7 --replace 10.0.0.3 --dir prod`,

	"muster cluster renew":   `muster cluster renew --dir prod`,
	"muster cluster agents":  `muster cluster agents`,
	"muster cluster members": `muster cluster members`,
	"muster cluster remove":  `muster cluster remove node3`,

	"muster cluster rotate-ca": `muster cluster rotate-ca --dir prod`,

	"muster profiles create": `
# For a worker, which gets its rights from ACLs
muster profiles create crawler --dir prod
# One file for the agents of all hosts
muster profiles create agents --agent --dir prod`,
	"muster profiles list":   `muster profiles list`,
	"muster profiles renew":  `muster profiles renew crawler --dir prod`,
	"muster profiles revoke": `muster profiles revoke crawler`,

	"muster users create": `
# Ask for the password
muster users create alice --password-file -
# Identify clients that cannot log in by their network
muster users create legacy --network 10.1.0.0/16`,

	"muster users list": `muster users list`,

	"muster users describe": `muster users describe alice`,

	"muster users alter": `
# Change the password
muster users alter alice --password-file alice.txt`,

	"muster users delete": `muster users delete alice`,

	"muster users confirm": `muster users confirm`,

	"muster acls create": `
# Let a user consume a topic in a group
muster acls create --user alice --operation read --topic orders --group shop`,

	"muster acls list": `
# All ACLs that apply to a topic
muster acls list --topic orders --match`,

	"muster acls check": `muster acls check --user alice --operation read --topic orders`,

	"muster acls delete": `muster acls delete --user alice --operation read --topic orders`,

	"muster acls lower-mode": `muster acls lower-mode`,

	"muster registry tree": `
# The members, owners and offsets of a group
muster registry tree /consumers/shop`,

	"muster registry ls": `muster registry ls /brokers/ids --long`,

	"muster registry get": `muster registry get /brokers/ids/1`,

	"muster registry delete": `
# Count the nodes that --execute would delete
muster registry delete /old-app`,

	"muster registry repair": `muster registry repair /consumers/shop/offsets/orders/1-0 --value 42`,

	"muster registry watch": `muster registry watch --group shop`,

	"muster registry doctor": `
# Only check
muster registry doctor
# Also offer the repairs that lose nothing
muster registry doctor --fix`,

	"muster registry backup": `muster registry backup registry.backup`,

	"muster registry restore": `muster registry restore registry.backup --etcd-endpoints http://etcd1:2379
# Test a backup, without a cluster
muster registry restore --check registry.backup`,

	"muster registry compact": `muster registry compact`,

	"muster registry rotate-key": `muster registry rotate-key`,

	"muster completion": `
# Install the script for fish
muster completion fish > ~/.config/fish/completions/muster.fish`,

	"muster man": `
# Read the page
muster man | man -l -`,

	"muster version": `muster version -o json`,
}
