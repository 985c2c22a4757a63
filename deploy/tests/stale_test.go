//go:build linux

package deploy

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// staleFor is how long the DNS of Kubernetes may give the old address of a pod.
const staleFor = 30 * time.Second

// TestRollWithStaleNames replaces each pod by one with a new address, and goes on as soon as that is ready, as
// a drain does. Hosts files stand for DNS. In one roll the new pod knows its own address, as it does if each
// node has a cache, and in the other it does not.
func TestRollWithStaleNames(t *testing.T) {
	soakOnly(t, "builds the image")
	need(t, "curl")
	dir := runChapter(t, containersPage, "Kubernetes")
	secret, m := etcdSecret(t, dir), loadSecurePods(t)
	n := newNetwork(t, netip.MustParsePrefix("10.90.9.0/24"))
	p := startPods(t, n, m, map[string]string{"muster-etcd": secret, "muster-listener": secret}, "")
	var endpoints []string
	for i := range p.all {
		p.ready(i)
		endpoints = append(endpoints, "https://"+podHost(p.set, int32(i))+":2379")
	}
	tool := func(args ...string) []string {
		return append([]string{in.Muster, "--profile", dir + "/pods/admin.profile", "--etcd-endpoints", strings.Join(endpoints, ",")}, args...)
	}
	run(t, toolLimit, tool("topics", "create", "shards", "--partitions", "1", "--no-log")...)
	argv := tool("run", "--group", "work", "--topic", "shards", "--", "sh", "-c", "echo started; exec sleep 3600")
	worker := start(t, "worker", exec.Command(argv[0], argv[1:]...))
	starts := func() int { return strings.Count(worker.stdout.String(), "started") }
	until(t, patience, "the child runs", func() bool { return starts() == 1 }, worker)

	dns := &staleDNS{pods: p}
	for roll, knowsItself := range []bool{true, false} {
		before := starts()
		for i := len(p.all) - 1; i >= 0; i-- {
			dns.replace(i, n.address(21+10*roll+i), knowsItself)
			until(t, patience, p.containers[i].name+" is ready", func() bool { dns.refresh(); return p.passesProbes(i) }, p.all[i], worker)
		}
		until(t, patience, "all names are fresh, and the shard has an owner", func() bool {
			dns.refresh()
			argv := tool("registry", "ls", "/consumers/work/owners/shards")
			out, _ := exec.Command(argv[0], argv[1:]...).Output() // an error is no owner
			return len(dns.changes) == 0 && len(out) > 0
		}, worker)
		t.Logf("roll %d: %d children stopped", roll+1, starts()-before)
	}
	if starts() != 1 {
		t.Errorf("the rolls have stopped %d children", starts()-1)
	}
	worker.stop(patience)
	stopAll(t, patience, p.all...)
}

// staleDNS has the hosts files of the pods and of this host.
type staleDNS struct {
	*pods
	changes []addressChange // that the names do not show yet, oldest first
}

type addressChange struct {
	from, to string
	at       time.Time
}

func (c addressChange) applyTo(hosts string) string {
	return strings.Replace(hosts, c.from+" ", c.to+" ", 1)
}

// replace stops a pod, and starts it with its volumes at another address. The old one no longer answers.
func (d *staleDNS) replace(i int, address string, knowsItself bool) {
	d.all[i].stop(patience)
	c := d.containers[i]
	d.net.ip("link", "set", outerLink(c.ns), "down")
	change := addressChange{c.address, address, time.Now()}
	d.changes = append(d.changes, change)
	c.address, c.ns = address, ""
	for _, change := range d.changes {
		if knowsItself {
			c.hosts = change.applyTo(c.hosts)
		}
	}
	d.all[i] = d.net.startContainer(c)
}

// refresh publishes the addresses that are old enough.
func (d *staleDNS) refresh() {
	for ; len(d.changes) > 0 && time.Since(d.changes[0].at) >= staleFor; d.changes = d.changes[1:] {
		files := []string{"/etc/hosts"} // which setHosts has covered with a file of the test
		for _, c := range d.containers {
			c.hosts = d.changes[0].applyTo(c.hosts)
			files = append(files, filepath.Join(c.root, "etc/hosts"))
		}
		for _, name := range files {
			if err := editInPlace(name, d.changes[0].applyTo); err != nil {
				d.t.Fatal(err)
			}
		}
	}
}

// editInPlace never leaves the file empty, which a resolver would remember. The edit must keep the length.
func editInPlace(name string, edit func(string) string) error {
	old, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = fmt.Fprint(f, edit(string(old)))
	return err
}
