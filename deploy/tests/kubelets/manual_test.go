//go:build linux

// Package kubelets pastes the manual's blocks for Kubernetes into a real, disposable cluster. It is the shard
// kubernetes, and CONTRIBUTING.md says how to run it. Unlike the tests in the directory above, it makes no namespaces.
//
//	cluster_test.go  the cluster, and the refusal of one that is in use
//	images_test.go   the release, and the workers' image
//	page_test.go     the blocks
//	work_test.go     the work's own times
//	records_test.go  the count of records
package kubelets

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	// successorLimit is "within seconds". It is below the 30 s after which a new worker is ready, so a
	// successor that waits for another pod exceeds it.
	successorLimit = 20 * time.Second
	// undisturbed is the workers' session timeout, so a lost session exceeds it.
	undisturbed = 6 * time.Second
)

// A reader follows the manual.
type reader struct {
	*cluster
	blocks map[string][]*block
	work   *work
	orders *orders
}

func TestManualOnKubelets(t *testing.T) {
	rig.SoakOnly(t, "needs a cluster of Kubernetes")
	r := &reader{cluster: openCluster(t)}
	r.installRelease()
	r.blocks = r.readBlocks("docs/deploy-containers.md", "docs/operate-kubernetes.md")
	t.Cleanup(r.leave)

	r.paste(r.blocks["Kubernetes"]...)
	r.wantMembers(3)
	r.orders = r.createOrders()
	r.work = r.followWork()
	defer r.work.wantOneOwner()
	r.startWorkers()
	r.openWebPage()
	r.work.during("upgrade", undisturbed, func() { r.paste(r.blocks["Upgrade"]...) })
	r.work.during("a broken and a mended build", patience, r.rollBrokenBuild)
	r.orders.writeDuring(func() {
		r.work.during("drain", successorLimit, r.drainNodes)
		r.work.during("scaling", undisturbed, r.addAndRemovePods)
	})
	r.restoreBesideRecords()
	r.replaceClaim()
	r.restoreWithLatePod()
	r.recoverFromOneClaim()

	for heading, blocks := range r.blocks {
		for _, b := range blocks {
			if b.due {
				t.Errorf("a block under %q has not run:\n%s", heading, b.text)
			}
		}
	}
}

func (r *reader) startWorkers() {
	blocks := r.blocks["Workers in Kubernetes"]
	defer r.forward(blocks[0])()
	r.paste(blocks[1:]...)
}

func (r *reader) openWebPage() {
	blocks := r.blocks["Open the web page"]
	r.paste(blocks[0])
	defer r.forward(blocks[1])()
	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM([]byte(r.readFile("pods/ca.pem")))
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: authorities}}}
	request, err := http.NewRequestWithContext(r.t.Context(), http.MethodGet, "https://localhost:8080/", nil)
	must(r.t, err)
	request.SetBasicAuth("oncall", strings.TrimSpace(r.readFile("oncall.password")))
	response, err := client.Do(request)
	must(r.t, err)
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		r.t.Errorf("the web page answers %s", response.Status)
	}
}

// rollBrokenBuild requires that the roll stops at its first pod, and that the mended build replaces all.
func (r *reader) rollBrokenBuild() {
	before := r.pods("crawl")
	r.kubectl("set", "env", "statefulset/crawl", "-c", "crawl", "CRAWL_BUILD=broken")
	r.await("the broken pod has failed its probe", func() bool {
		pod, _ := r.try("", "get", "pod", "crawl-2", "-o", "jsonpath={.metadata.uid}") // It is gone for a moment.
		if pod == "" || strings.Contains(before, pod) {
			return false
		}
		return strings.Contains(r.kubectl("get", "events", "--field-selector", "involvedObject.uid="+pod), "Readiness probe failed")
	})
	others, _, _ := strings.Cut(before, "crawl-2")
	if now := r.pods("crawl"); !strings.HasPrefix(now, others) {
		r.t.Fatalf("the roll has gone on; before:\n%snow:\n%s", before, now)
	}
	r.kubectl("set", "env", "statefulset/crawl", "-c", "crawl", "CRAWL_BUILD=mended")
	r.kubectl("rollout", "status", "statefulset", "crawl")
	r.wantReplaced(before, r.pods("crawl"))
}

func (r *reader) wantReplaced(before, after string) {
	r.t.Helper()
	for pod := range strings.Lines(before) {
		if uid := strings.Fields(pod)[1]; strings.Contains(after, uid) {
			r.t.Fatalf("this pod is not replaced: %s", pod)
		}
	}
}

func (r *reader) drainNodes() {
	before := r.pods("muster") + r.pods("crawl")
	r.paste(r.blocks["Drain the nodes"]...)
	r.kubectl("rollout", "status", "statefulset", "muster")
	r.wantReplaced(before, r.pods("muster")+r.pods("crawl"))
}

func (r *reader) addAndRemovePods() {
	before := r.pods("muster")
	r.paste(r.blocks["Add pods"]...)
	r.wantMembers(5)
	r.paste(r.blocks["Remove pods"]...)
	r.wantMembers(3)
	if after := r.pods("muster"); after != before {
		r.t.Errorf("daemons have restarted; before:\n%safter:\n%s", before, after)
	}
	if claims := r.kubectl("get", "pvc", "-o", "name"); strings.Count(claims, "data-muster-") != 3 {
		r.t.Errorf("want three claims:\n%s", claims)
	}
}

// restoreBesideRecords has a group read all records before the backup. After the restore it must read exactly the later ones.
func (r *reader) restoreBesideRecords() {
	group := []string{"--group", "shop", "--from-beginning"}
	early := r.orders.read(group...)
	r.orders.wantOnce(early)
	r.paste(r.blocks["Backups in Kubernetes"]...)
	must(r.t, os.Remove(filepath.Join(r.dir, "registry.backup")))
	stop := r.forward(r.blocks["Operate in Kubernetes"][0])
	r.paste(r.blocks["Back up on a schedule"]...)
	r.paste(r.blocks["Fetch a backup"]...)
	// Every later start of a daemon has the renewed certificate.
	r.paste(r.blocks["Renew certificates and profiles"]...)
	stop()
	r.orders.writeToEach()
	r.muster("topics", "create", "younger", "--no-log")

	restore := r.blocks["Restore a backup"]
	r.paste(r.blocks["Stop the daemons"]...)
	r.wantRecovered(r.paste(restore[0], restore[2]))
	r.paste(r.blocks["Start the daemons"]...)
	r.wantRestored()
	r.orders.wantOnce(early + r.orders.read(group...))
}

func (r *reader) wantRestored() {
	r.t.Helper()
	r.wantMembers(3)
	if topics := r.muster("topics", "list"); strings.Contains(topics, "younger") || !strings.Contains(topics, "shards") {
		r.t.Errorf("the registry is not that of the backup:\n%s", topics)
	}
	r.work.awaitShares()
}

func (r *reader) replaceClaim() {
	r.orders.lose(2)
	r.work.during("a new claim", undisturbed, func() { r.paste(r.blocks["Replace a claim"]...) })
	r.wantMembers(3)
	r.orders.wantOnce(r.orders.read())
}

func (r *reader) recoverFromOneClaim() {
	r.orders.lose(0)
	r.orders.lose(2)
	r.paste(r.blocks["Stop the daemons"]...)
	r.wantRecovered(r.paste(r.blocks["Recover from one claim"]...))
	r.paste(r.blocks["Start the daemons"]...)
	r.wantMembers(3)
	r.work.awaitShares()
	r.orders.wantOnce(r.orders.read())
}

// restoreWithLatePod follows the loss of all claims. The two empty pods are a majority, and could found a second cluster.
func (r *reader) restoreWithLatePod() {
	r.paste(r.blocks["Stop the daemons"]...)
	r.paste(r.blocks["Start over"]...)
	r.paste(r.blocks["Restore a backup"][1])
	if claims := r.kubectl("get", "pvc", "-l", "app.kubernetes.io/name=muster", "-o", "name"); claims != "persistentvolumeclaim/data-muster-0\n" {
		r.t.Errorf("want only the claim of muster-0:\n%s", claims)
	}
	r.wantRecovered(r.paste(r.blocks["Restore a backup"][2]))

	// The StatefulSet adopts and deletes this pod, but its finalizer keeps the name muster-0 taken.
	_, err := r.try(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "muster-0",
		"labels": {"app.kubernetes.io/name": "muster"}, "finalizers": ["example.com/late"]}, "spec": {"schedulingGates": [{"name": "late"}],
		"securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
		"containers": [{"name": "late", "image": "localhost/never", "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}]}}`,
		"create", "-f", "-")
	must(r.t, err)
	r.kubectl("wait", "--for=jsonpath={.metadata.deletionTimestamp}", "pod/muster-0", "--timeout", "5m")
	r.releaseLatePod(r.begin(r.blocks["Start the daemons"][0]))
	r.paste(r.blocks["Start the daemons"][1])
	r.wantRestored()
	r.orders.acknowledged = [partitions][]string{}
	r.orders.writeToEach()
}

// releaseLatePod lets muster-0 come when the two empty pods have had 45 s to find each other.
func (r *reader) releaseLatePod(start *terminal) {
	const late = 45 * time.Second // DNS may keep "no such name" for 30 s.
	for _, pod := range []string{"muster-1", "muster-2"} {
		r.await(pod+" waits for muster-0", func() bool {
			log, _ := r.try("", "logs", pod) // It may not run yet.
			return strings.Contains(log, "waits for") && strings.Contains(log, "muster-0")
		})
	}
	time.Sleep(late) // The delay is the fault.
	if ready := r.kubectl("get", "statefulset", "muster", "-o", "jsonpath={.status.readyReplicas}"); ready != "" {
		r.t.Fatalf("%s empty pods are ready without the restored one", ready)
	}
	r.kubectl("patch", "pod", "muster-0", "-p", `{"metadata": {"finalizers": null}}`)
	start.finish()
}

func (r *reader) wantRecovered(output string) {
	r.t.Helper()
	if !strings.Contains(output, "recovered /var/lib/muster") {
		r.t.Fatal("the recovery has failed")
	}
}

func (r *reader) readFile(name string) string {
	r.t.Helper()
	data, err := os.ReadFile(filepath.Join(r.dir, name))
	must(r.t, err)
	return string(data)
}

func decode(t *testing.T, text string, into any) {
	t.Helper()
	must(t, json.Unmarshal([]byte(text), into))
}
