//go:build linux

package deploy

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// nodeFunctions are for the shell of each machine. A volume has a directory that only root may enter, as with ext4.
const nodeFunctions = `data=/var/lib/muster
mount_etcd() {
  install -d -o muster -g muster -m 0750 $data $data/etcd
  mount -t tmpfs -o uid=$(id -u muster),gid=$(id -g muster),mode=0700 etcd $data/etcd
  mkdir -m 0700 $data/etcd/lost+found
}
crash() { systemctl kill --kill-whom=main -s KILL muster; systemctl stop muster; }
lose_etcd() { crash; umount $data/etcd; mount_etcd; }
lose_disk() { crash; umount $data/etcd; rm -r $data; mount_etcd; }
sums() { (cd $1; find snap wal -name db -o -name '*.wal' | sort | xargs sha256sum); }
newest() { find $data/backups -name '*.backup' | sort | tail -1; }
# The first backup that appears may have begun earlier, so this takes the second.
keep_backup() {
  for _ in 1 2; do seen=$(newest); while [ "$(newest)" = "$seen" ]; do sleep 0.2; done; done
  cp $(newest) $1
}`

const (
	// newAddress is the one that the step "node3 gets another address" gives.
	newAddress = "10.90.2.23"
	shards     = 4
)

// repairs is a secure cluster whose etcd directories are mount points, and its applications.
type repairs struct {
	*secureWalk
	kcat   *process // the member of the group billing
	fences [shards]int64
}

// TestRepairsInARow follows the guide to recovery on one cluster, so that each repair meets what the
// earlier ones have left. The applications keep running unless the guide says to stop them. No consumer
// falls back to the start of a log, because that would hide a wrong offset.
func TestRepairsInARow(t *testing.T) {
	soakOnly(t, "boots three machines, and loses their disks")
	r := startRepairs(t)
	r.replaceNode3()
	r.recoverFromNode1()
	r.restoreOnNode2()
	r.bringBackBilling()
	r.kcat.stop(patience)
	r.reader.follow(script("node1", "kill $shop $crawl; wait $shop; wait $crawl"), script("each", "mountpoint -q $data/etcd"))
	r.reader.end()
}

func startRepairs(t *testing.T) *repairs {
	r := &repairs{secureWalk: newSecureWalk(t, securePage, "", "prod/ca.pem")}
	deploy, follow := titled(t, onPage(t, deployPage), threeMachines), r.reader.follow
	follow(deploy.section(t, "Create the cluster").blocks...)
	follow(script("here", `export MUSTER_PROFILE=prod/admin.profile
for node in node{1,2,3}; do echo backup-interval=2s >>prod/$node/muster.conf; done`))
	follow(deploy.section(t, "Install").blocks...)
	follow(script("each", nodeFunctions+"\nmount_etcd"))
	follow(deploy.section(t, "Start").blocks...)
	follow(script("here", threeVoters), script("here", `./muster topics create orders --partitions 6
seq 1 10 | ./muster produce orders`))
	follow(slices.Concat(r.next("Create users"), r.next("Grant rights"), r.next("Connect the clients"))...)
	follow(script("here", fmt.Sprint("./muster topics create shards --no-log --partitions ", shards, `
./muster offsets reset shop --topic orders --to-earliest --execute --store registry
./muster offsets reset billing --topic orders --to-earliest --execute --store topic
./muster profiles create apps --dir prod
./muster acls create --user apps --operation read --topic orders --topic shards --group shop --group crawl
scp prod/apps.profile root@node1:`)),
		script("node1", `muster consume orders --group shop --profile apps.profile >>shop.out 2>shop.log & shop=$!
muster run --group crawl --topic shards --profile apps.profile -- sh -c 'echo {partition} {fence}; exec sleep 1d' >>crawl.out 2>crawl.log & crawl=$!`))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("--- shop\n%s--- crawl\n%s", tail(r.read(r.reader.homes, "node1/shop.log")), tail(r.read(r.reader.homes, "node1/crawl.log")))
		}
	})
	// The lost machine's address answers nothing, and a client waits for such a dial before it tries the new one.
	dialer := r.tlsDialer(appsAddress)
	dialer.NetDialer.Timeout = 5 * time.Second
	r.produce("checkout", append(r.userClient("checkout"), kgo.Dialer(dialer.DialContext)))
	r.startKcat()
	r.awaitNewFences()
	r.settle()
	return r
}

// startKcat shortens the client's timers, because a restore can bring back a member whose session must end first.
func (r *repairs) startKcat() {
	cmd := exec.Command("kcat", "-F", "billing.conf", "-u", "-E", "-m", "60", "-X", "auto.commit.interval.ms=200",
		"-X", "session.timeout.ms=15000", "-X", "reconnect.backoff.max.ms=1000", "-G", "billing", "orders")
	cmd.Dir, cmd.Stdout = r.secrets, &r.consumed
	r.kcat = start(r.t, "kcat", cmd)
}

// settle requires a whole and healthy cluster, whose consumers have missed nothing.
func (r *repairs) settle() {
	r.t.Helper()
	r.step(script("here", threeVoters), script("here", healthy), script("here", "./muster groups verify crawl --wait 2m"))
}

// awaitNewFences waits until the worker has started each child again, and requires that no token has gone back.
func (r *repairs) awaitNewFences() {
	r.t.Helper()
	until(r.t, patience, "the worker has a new token for each partition", func() bool {
		fences := r.readFences()
		for i := range fences {
			if fences[i] <= r.fences[i] {
				return false
			}
		}
		return true
	})
}

// readFences returns the last token of each of the worker's partitions.
func (r *repairs) readFences() (fences [shards]int64) {
	r.t.Helper()
	for line := range strings.Lines(r.read(r.reader.homes, "node1/crawl.out")) {
		var partition int
		var fence int64
		if _, err := fmt.Sscan(line, &partition, &fence); err != nil || fence < fences[partition] {
			r.t.Fatalf("a child has printed %q after the tokens %v: %v", line, fences, err)
		}
		fences[partition] = fence
	}
	return fences
}

// replaceNode3 gives the new machine another address, so that the list of nodes is no longer that of the founders.
func (r *repairs) replaceNode3() {
	t, follow := r.t, r.reader.follow
	page := slices.DeleteFunc(titled(t, onPage(t, recoveryPage), underSystemd).blocks, func(b *block) bool { return b.file != recoveryPage })
	starts := slices.IndexFunc(page, func(b *block) bool { return b.info == "run on=node3" })

	follow(script("node3", "lose_disk"))
	awaitLongerLogs := r.loseRecords(0, 3)
	r.kcat.stop(patience)
	follow(page[:starts]...)
	follow(titled(t, onPage(t, stepsFile), "node3 gets another address").blocks...)
	follow(script("here", "./muster cluster add "+newAddress+` --replace node3 --dir prod
for node in node{1,2}; do scp -r prod/$node root@$node:; done
scp -r prod/`+newAddress+" root@node3:"), script("node3", "mv "+newAddress+" node3"),
		script("each", "install -m 0640 -g muster /usr/share/muster/muster.env $(hostname)/* /etc/muster && rm -r $(hostname)"))
	follow(page[starts])
	awaitLongerLogs()
	follow(page[starts+1:]...) // shop runs and billing is stopped, and neither gets a reset
	r.startKcat()
	r.settle()
}

// recoverFromNode1 follows "Most nodes have lost their disks". The lost disks are those of etcd.
func (r *repairs) recoverFromNode1() {
	follow := r.reader.follow
	follow(script("node2", "lose_etcd"), script("node3", "lose_etcd"), script("node1", "systemctl stop muster"))
	r.fences = r.readFences()
	follow(script("node1", `before=$(sums $data/etcd/member)
muster recover --wait 6s --config /etc/muster/muster.conf 2>&1 | tee said
test "$(sums $(grep -o "$data/etcd/member/before-[0-9]*" said))" = "$before"
systemctl start muster`), script("each", "systemctl start --no-block muster"))
	r.awaitNewFences()
	r.confirmUsers()
	r.settle()
}

// confirmUsers follows "Confirm the users".
func (r *repairs) confirmUsers() {
	r.reader.follow(script("here", threeVoters), script("here", `until ./muster users list >users.out; do sleep 1; done
grep apps users.out
./muster users confirm | grep '^confirmed'`))
}

// restoreOnNode2 follows "Restore a backup". Since the recovery the members use node1, which returns last.
func (r *repairs) restoreOnNode2() {
	follow := r.reader.follow
	follow(script("node2", "keep_backup scheduled.backup; muster registry restore --check scheduled.backup"))
	r.step()
	// node1 goes last, so that the members cannot turn to another node of the former cluster.
	follow(script("node2", "crash"), script("node3", "lose_etcd"), script("node1", "lose_etcd"))
	r.fences = r.readFences()
	follow(script("node2", `before=$(sums $data/etcd/member)
mv $data/etcd/member $data/etcd/member.old
muster recover --wait 6s --backup scheduled.backup --config /etc/muster/muster.conf
test "$(sums $data/etcd/member.old)" = "$before"
systemctl start muster`), script("node3", "systemctl start muster"))
	r.awaitNewFences()
	follow(script("here", "./muster groups verify shop --wait 2m"), script("node1", "systemctl start muster"))
	r.confirmUsers()
	r.settle()
}

// bringBackBilling follows "Bring back a group". Without its offsets, kcat would skip what arrives meanwhile.
func (r *repairs) bringBackBilling() {
	r.reader.follow(script("node3", "export MUSTER_PROFILE=/etc/muster/node.profile; keep_backup scheduled.backup"))
	r.step()
	r.kcat.stop(patience)
	r.reader.follow(script("node3", `until muster groups delete billing; do sleep 1; done`))
	r.writes()
	r.reader.follow(script("node3", `muster offsets import scheduled.backup --group billing --dry-run | grep '6 offsets would be written'
muster offsets import scheduled.backup --group billing | grep '6 offsets written'`))
	r.startKcat()
	r.settle()
}
