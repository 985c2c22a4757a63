//go:build linux

package deploy

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// script returns a block for a machine, for "each", or for "here".
func script(place, text string) *block {
	b := &block{file: "cluster_test.go", info: "run", text: text + "\n"}
	if place != "here" {
		b.info += " on=" + place
	}
	return b
}

// onlyNode1 returns blocks as a reader with one machine would run them.
func onlyNode1(blocks ...*block) (list []*block) {
	for _, b := range blocks {
		one := *b
		one.text = strings.ReplaceAll(b.text, " node2 node3", "")
		one.info = strings.ReplaceAll(b.info, "each", "node1")
		list = append(list, &one)
	}
	return list
}

// commit makes ever higher commits for groups on all coordinators, and requires that each reads back no
// less than was acknowledged. What it returns waits until every group has done both again.
func (tr *traffic) commit(opts []kgo.Opt) (await func()) {
	var acked [12]atomic.Int64
	var next int64
	versions := kversion.Stable() // later ones want topic ids
	versions.SetMaxKeyVersion(kmsg.OffsetCommit.Int16(), 7)
	versions.SetMaxKeyVersion(kmsg.OffsetFetch.Int16(), 7)
	pace := time.Tick(20 * time.Millisecond)
	tr.repeat(append(opts, kgo.MaxVersions(versions)), func(ctx context.Context, cl *kgo.Client) {
		<-pace
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		next++
		i := next % int64(len(acked))
		group := fmt.Sprint("ledger-", i)
		fetch := kmsg.OffsetFetchRequest{Group: group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "orders", Partitions: []int32{0}}}}
		got, err := fetch.RequestWith(ctx, cl)
		if err != nil || got.ErrorCode != 0 || got.Topics[0].Partitions[0].ErrorCode != 0 {
			return
		}
		// The metadata counts, because an offset past the log's end would be a problem of its own.
		var stored int64
		if text := got.Topics[0].Partitions[0].Metadata; text != nil {
			fmt.Sscan(*text, &stored)
		}
		if stored < acked[i].Load() {
			tr.t.Errorf("%s has commit %d, but %d was acknowledged", group, stored, acked[i].Load())
		}
		commit := kmsg.OffsetCommitRequest{Group: group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "orders",
			Partitions: []kmsg.OffsetCommitRequestTopicPartition{{LeaderEpoch: -1, Metadata: new(fmt.Sprint(next))}}}}}
		if res, err := commit.RequestWith(ctx, cl); err == nil && res.Topics[0].Partitions[0].ErrorCode == 0 {
			acked[i].Store(next)
		}
	})
	return func() {
		tr.t.Helper()
		for i := range acked {
			before := acked[i].Load()
			until(tr.t, patience, fmt.Sprint("ledger-", i, " commits"), func() bool { return acked[i].Load() > before })
		}
	}
}

const (
	threeVoters = `until [ $(./muster cluster members | grep -cE '(leader|voter) +https://.* yes$') = 3 ]; do sleep 0.2; done`
	healthy     = `until ./muster status --profile prod/viewer.profile; do sleep 1; done`
)

// TestClusterLife follows the guides through the life of a cluster, while clients produce, consume and commit.
func TestClusterLife(t *testing.T) {
	soakOnly(t, "boots three machines, and waits for certificates to expire")
	w := newSecureWalk(t, securePage, "", "prod/ca.pem")
	deploy, operate := titled(t, onPage(t, deployPage), threeMachines), onPage(t, operatePage)
	install := slices.Concat(deploy.section(t, "Install").blocks, deploy.section(t, "Start").blocks)

	w.reader.follow(onlyNode1(deploy.section(t, "Create the cluster").blocks...)...)
	w.reader.follow(script("here", "export MUSTER_PROFILE=prod/admin.profile; echo 'ignore-groups=ledger-.*' >>prod/node1/muster.conf"))
	w.reader.follow(onlyNode1(install...)...)
	checkPlainPorts(t, false, "node1")
	w.reader.follow(script("node1", `export MUSTER_PROFILE=/etc/muster/node.profile
muster topics create orders --partitions 6
seq 1 10 | muster produce orders
muster consume orders --group shop --from-beginning >shop.out 2>shop.log & shop=$!`))
	w.reader.follow(slices.Concat(w.next("Create users"), w.next("Grant rights"), w.next("Connect the clients"), w.next("Profiles"))...)
	w.reader.follow(script("here", "./muster groups delete crawl"))
	w.reader.follow(script("here", `./muster acls create --user billing --operation read --group '*'
page="curl -s -o /dev/null -w %{http_code} --cacert prod/ca.pem https://node1:8080/"
test $($page) = 401
test $($page -u oncall:$(cat oncall.password)) = 200`))
	stopCheckout := w.produce("checkout", w.userClient("checkout"))
	w.consume(w.userClient("billing"))
	commits := w.commit(w.userClient("billing"))
	step := func(blocks ...*block) {
		t.Helper()
		w.step(append(slices.Clone(blocks), script("here", threeVoters), script("here", healthy))...)
		commits()
	}
	commits()

	add := titled(t, operate, "Add a node").blocks
	// node1 gets its folder before the others start, and restarts after them.
	files, start := install[:len(install)-1], install[len(install)-1]
	step(slices.Concat(add[:1], files, []*block{script("node2", start.text), script("node3", start.text)}, add[1:])...)

	// All certificates end within a minute, and are renewed when the daemons warn of that.
	renew := w.next("Renew the certificates")
	w.reader.follow(script("each", "pid=$(systemctl show -p MainPID muster)"),
		script("here", strings.Replace(renew[0].text, "--dir prod", "--dir prod --valid-for 1m", 1)+"cp prod/viewer.profile old.profile"), renew[1],
		script("node1", `until grep -q 'certificates need renewal.*--etcd-cert.*--tls-cert' <<<"$(journalctl -u muster)"; do sleep 1; done`))
	w.reader.follow(renew...)
	step(script("here", `while ./muster topics list --profile old.profile >old.out 2>&1; do sleep 1; done; grep 'expired at' old.out
for node in node{1,2,3}; do until kcat -F billing.conf -b $node:9093 -L >/dev/null; do :; done; done`),
		script("each", `test $pid = $(systemctl show -p MainPID muster)`))

	replace := titled(t, onPage(t, recoveryPage), underSystemd).blocks
	step(replace[:3]...) // the rest is about records, and node3 has none
	step(titled(t, operate, "Move a node").blocks...)
	// The moved node must count for the quorum.
	w.step(script("node2", "systemctl stop muster"))
	commits()
	step(script("node2", "systemctl start muster"))

	stopCheckout()
	step(slices.Concat(w.next("Remove a user"), w.next("Replace the CAs"))...)
	if len(w.unread) > 0 {
		t.Errorf("the chapter %q has not run", w.unread[0].title)
	}
	w.step(script("node3", "systemctl stop muster"), script("here", `./muster cluster remove 10.90.2.23 --dir prod
./muster brokers forget 3
test -z "$(grep -l 10.90.2.23 prod/*.profile prod/node[12]/*)"`), script("here", healthy))
	commits()
	w.reader.follow(script("node1", "kill $shop; wait $shop"))
	w.reader.end()
}

// TestSlipsAndRotation makes an operator's slips under systemd, and runs the commands that the daemons suggest.
// In between it replaces the CAs without their keys, while clients produce, consume and commit.
func TestSlipsAndRotation(t *testing.T) {
	soakOnly(t, "boots three machines, and restarts each daemon twice")
	w := newSecureWalk(t, securePage, "", "prod/ca.pem")
	deploy, follow := titled(t, onPage(t, deployPage), threeMachines), w.reader.follow
	follow(deploy.section(t, "Create the cluster").blocks...)
	follow(script("here", `export MUSTER_PROFILE=prod/admin.profile
for node in node{1,2,3}; do echo 'ignore-groups=ledger-.*' >>prod/$node/muster.conf; done`))
	follow(deploy.section(t, "Install").blocks...)
	follow(script("each", `refused() {
  systemctl start --no-block muster
  until grep -q "$1" <<<"$(journalctl -u muster)"; do sleep 0.5; done
  systemctl stop muster
}`), script("here", "scp -r prod/node1 deploy/release/muster.env root@node2:"),
		script("node2", `install -m 0640 -g muster muster.env node1/* /etc/muster
refused 'would ignore /etc/muster/muster.conf'
$(journalctl -u muster | grep -o 'cp /usr.*' | tail -1)
refused "this folder is node1's"`))
	follow(deploy.section(t, "Start").blocks...)
	follow(script("here", threeVoters), script("each", "systemctl start muster"), script("here", `./muster topics create orders --partitions 6
seq 1 10 | ./muster produce orders
./muster profiles create shopper --dir prod
./muster acls create --user shopper --user billing --operation read --topic orders --group '*'
scp prod/shopper.profile root@node1:`),
		script("node1", "muster consume orders --group shop --from-beginning --profile shopper.profile >shop.out 2>shop.log & shop=$!"))
	follow(slices.Concat(w.next("Create users"), w.next("Grant rights"))...)

	// The test's Kafka clients read ca.pem at each connection, as if they were restarted with it.
	login := func(user string) []kgo.Opt {
		return append(w.userClient(user), kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
			return w.tlsDialer(appsAddress).DialContext(ctx, network, address)
		}))
	}
	follow(script("here", "cp prod/ca.pem clients.pem"))
	w.ca = "clients.pem"
	stopCheckout, stopBilling := w.produce("checkout", login("checkout")), w.consume(login("billing"))
	commits := w.commit(login("billing"))
	step := func(blocks ...*block) {
		t.Helper()
		w.step(blocks...)
		commits()
	}
	step(script("here", "scp prod/node1/node*.pem root@node2:"), script("node2", "install -m 0640 -g muster node*.pem /etc/muster"),
		script("here", `until grep 'daemon 2 does not use.*node.pem.*not node2' <<<"$(./muster status)"; do sleep 1; done`), script("here", threeVoters))

	step(script("here", "./muster cluster init --name other node1 --dir other; scp other/ca.pem root@node3:"), script("node3", "install -m 0640 -g muster ca.pem /etc/muster"),
		script("here", `until grep 'ca.pem does not verify' <<<"$(./muster status)"; do sleep 1; done`))

	rotate := script("here", `until ./muster cluster rotate-ca --dir prod --profile ''; do sleep 2; done
for node in node{1,2,3}; do scp -r prod/$node root@$node:; done`)
	install := script("each", "install -m 0640 -g muster $(hostname)/* /etc/muster && rm -r $(hostname)")
	handOut := script("here", "scp prod/shopper.profile root@node1:; cp prod/ca.pem next.pem; mv next.pem clients.pem")
	restart := func() {
		for _, node := range machineNames {
			step(script(node, "systemctl restart muster"))
			if node == "node1" {
				follow(script("here", `until grep cas-differ <<<"$(./muster doctor --profile prod/node1/node.profile)"; do sleep 1; done`))
			}
		}
	}
	step(script("here", "mv prod lost; mkdir prod; cp -r lost/node? prod"), rotate, install)
	restart()
	step(rotate, script("here", `grep 'old profiles: "shopper"' <<<"$(./muster cluster rotate-ca --dir prod 2>&1)"`), handOut)
	step(rotate, install)
	follow(script("here", `grep 'trusts both the old CAs' <<<"$(./muster status)"`))
	step(rotate, install)
	restart()
	step(rotate, handOut, script("here", healthy), script("here", `for old in admin viewer shopper node3/node; do
  test $(./muster topics list --profile lost/$old.profile --etcd-cacert prod/ca.pem 2>&1 | grep -o 'refuses the TLS client' | wc -l) = 3
done`))
	stopCheckout()
	stopBilling()
	follow(script("node1", "kill $shop; wait $shop"))

	follow(script("node3", `systemctl stop muster; rm -r /var/lib/muster/*
refused 'cluster remove'
until $(journalctl -u muster | sed -n 's/.*\(muster cluster remove [^ ]*\) .*a command needs\( --profile [^;)]*\).*/\1\2/p' | tail -1); do sleep 1; done
systemctl start muster`), script("here", threeVoters), script("here", "until ./muster cluster remove node3; do sleep 1; done"),
		script("node3", `refused 'has removed this member'; test -z "$(journalctl -u muster | grep 'panic:')"`))
	commits()
	// The restore sets commits back, so their writer loses its rights first.
	follow(script("here", "./muster acls delete --user billing --all; ./muster registry backup registry.backup; scp registry.backup root@node1:"),
		script("each", "systemctl stop muster; rm -r /var/lib/muster/*"), script("node1", `cp registry.backup /etc/muster; cd /etc/muster
$(muster recover --help | grep -o 'muster recover .*registry.backup') | grep 'recovered /var/lib/muster '
systemctl start muster`), script("here", "./muster profiles list | grep shopper"))
	w.reader.end()
}

const openSettings = `node=$(hostname)
cat >/etc/muster/muster.env <<END
MUSTER_BROKER_ID=${node#node}
MUSTER_DATA_DIR=/var/lib/muster
MUSTER_LISTEN=0.0.0.0:9092
MUSTER_ADVERTISE=$node:9092
MUSTER_ACLS=off
MUSTER_HTTP=127.0.0.1:8080
MUSTER_IGNORE_GROUPS=ledger-.*
MUSTER_INSECURE=true
MUSTER_ETCD_NAME=$node
MUSTER_ETCD_LISTEN_CLIENT=http://0.0.0.0:2379
MUSTER_ETCD_LISTEN_PEER=http://0.0.0.0:2380
MUSTER_ETCD_INITIAL_CLUSTER=node1=http://node1:2380,node2=http://node2:2380,node3=http://node3:2380
END
systemctl start --no-block muster`

// TestSecureRunningPage gives a cluster without any TLS all of it, node by node and under load.
func TestSecureRunningPage(t *testing.T) {
	soakOnly(t, "boots three machines and restarts each daemon five times")
	w := newSecureWalk(t, runningPage, "", "prod/ca.pem")
	secure, steps := onPage(t, securePage), onPage(t, stepsFile)
	install := titled(t, onPage(t, deployPage), threeMachines).section(t, "Install").blocks
	w.reader.follow(script("here", strings.Replace(install[0].text, "prod/$node", "", 1)), install[1], script("each", openSettings))
	w.reader.follow(slices.Concat(titled(t, steps, "the daemons serve").blocks, titled(t, steps, "start a consumer on node1").blocks)...)
	stopCheckout, stopBilling := w.produce("checkout", plainClient(appsAddress)), w.consume(plainClient(appsAddress))
	commits := w.commit(plainClient(legacyAddress))
	step := func(blocks ...*block) {
		t.Helper()
		w.step(blocks...)
		commits()
	}
	moveClients := func(checkout, billing []kgo.Opt) {
		stopCheckout()
		stopBilling()
		stopCheckout, stopBilling = w.produce("checkout", checkout), w.consume(billing)
	}

	step(w.next("1. Make certificates")...)
	// An operator may stop after any node.
	etcd := w.next("2. Give etcd TLS")
	step(etcd[0])
	for _, node := range machineNames {
		step(script(node, etcd[1].text))
	}
	step(etcd[2:]...)
	step(w.next("3. Add a listener")...)
	step(titled(t, secure, "Create users").blocks...)
	moveClients(w.userClient("checkout"), w.userClient("billing"))
	step(titled(t, secure, "Connect the clients").blocks...)
	step(slices.Concat(w.next("5. Grant rights"), titled(t, secure, "Grant rights").blocks)...)
	w.reader.follow(script("here", `./muster acls create --user legacy --operation read --topic orders --group '*'`))
	step(append(w.next("6. Enforce"), script("here", healthy))...)
	checkPlainPorts(t, false, machineNames...)

	back := w.next("Go back")
	step(back[:2]...)
	moveClients(plainClient(appsAddress), plainClient(appsAddress))
	step(back[2:]...)
	w.checkNobodyRefused()
	w.reader.follow(script("node1", "kill $shop; wait $shop"))
	w.reader.end()
}

// TestDaemonWithoutAVote follows that chapter on one machine, with addresses of loopback for the hosts.
func TestDaemonWithoutAVote(t *testing.T) {
	soakOnly(t, "starts four daemons")
	need(t, "ip")
	dir := t.TempDir()
	run(t, time.Minute, "ln", "-s", filepath.Join(in.Bin, "muster"), dir)
	blocks := slices.Concat(titled(t, onPage(t, deployPage), threeMachines).section(t, "Create the cluster").blocks,
		[]*block{script("here", `export MUSTER_PROFILE=prod/admin.profile
start() { for n; do ./muster server --config prod/node$n/muster.conf >$n.out 2>$n.log & pid[n]=$!; done; }
start 1 2 3`), script("here", threeVoters)},
		titled(t, onPage(t, operatePage), "Add a daemon without a vote").blocks,
		[]*block{script("here", `start 4
until grep 'healthy.* 4 daemons up' <<<"$(./muster status)"; do sleep 0.5; done
test $(./muster cluster members | grep -c https) = 3
./muster topics create orders --partitions 4
./muster consume orders -e --from-beginning
kill ${pid[4]}; wait ${pid[4]}
grep orders <<<"$(./muster brokers forget 4 2>&1)"
kill ${pid[@]:1:3}; wait ${pid[@]:1:3}`)})
	for _, b := range blocks {
		b.text = strings.ReplaceAll(b.text, "node", "127.0.0.")
	}
	(&chapter{blocks: blocks}).run(t, dir, in.Bin)
}
