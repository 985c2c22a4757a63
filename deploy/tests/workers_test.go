//go:build linux

package deploy

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
)

const workerShards = 6

func TestWorkersManifest(t *testing.T) {
	m := loadManifests(t, "namespace.yaml", "workers.yaml")
	set, service := m.sets[0], m.services[0]
	checkSelectors(t, m)
	checkAntiAffinity(t, set, set.Spec.Template.Labels)
	checkContainer(t, m, set, service)
	if set.Spec.ServiceName != service.Name {
		t.Errorf("the set names the service %q", set.Spec.ServiceName)
	}
	if set.Spec.PodManagementPolicy != appsv1.OrderedReadyPodManagement {
		t.Error("a roll may ignore minReadySeconds, and replace all pods with a broken build")
	}
	flags := map[string]string{}
	for _, arg := range podArgs(t, m, set, 1) {
		name, value, _ := strings.Cut(arg, "=")
		flags[name] = value
	}
	if flags["--id"] != podName(set, 1) || flags["--strategy"] != "sticky" || flags["--restart-window"] == "" {
		t.Errorf("want the pod's name as the id, sticky, and a restart window: %v", flags)
	}
	grace, err := time.ParseDuration(flags["--grace"])
	if limit := time.Duration(*set.Spec.Template.Spec.TerminationGracePeriodSeconds) * time.Second; err != nil || grace >= limit {
		t.Errorf("kubelet kills a pod after %v, and --grace is %q", limit, flags["--grace"])
	}
}

// podArgs returns the arguments that kubelet gives the i-th pod.
func podArgs(t *testing.T, m *manifests, set *appsv1.StatefulSet, i int32) []string {
	args := slices.Clone(set.Spec.Template.Spec.Containers[0].Args)
	for name, value := range podEnv(t, m, set, i) {
		for j := range args {
			args[j] = strings.ReplaceAll(args[j], "$("+name+")", value)
		}
	}
	return args
}

// TestKubernetesWorkers rolls the workers beside the secured pods of the page.
func TestKubernetesWorkers(t *testing.T) {
	soakOnly(t, "builds the image")
	need(t, "curl")
	good := buildCrawler(t, `fmt.Println("claim", os.Args[1], os.Getenv("MUSTER_MEMBER"), os.Getenv("MUSTER_FENCE")); time.Sleep(time.Hour)`)
	broken := buildCrawler(t, `fmt.Println("broken at", time.Now()); os.Exit(1)`)

	dir := runChapter(t, containersPage, "Kubernetes")
	secret, m := etcdSecret(t, dir), loadSecurePods(t)
	daemons := startPods(t, newNetwork(t, netip.MustParsePrefix("10.90.3.0/24")), m,
		map[string]string{"muster-etcd": secret, "muster-listener": secret}, "10.90.3.11 muster.muster.svc\n")
	for i := range daemons.all {
		daemons.ready(i)
	}
	tool := daemons.containers[0].tool
	run(t, toolLimit, tool("topics", "create", "shards", "--partitions", strconv.Itoa(workerShards), "--no-log")...)
	run(t, toolLimit, tool("acls", "create", "--user", "crawl", "--operation", "read", "--topic", "shards", "--group", "crawl")...)
	run(t, toolLimit, in.Muster, "profiles", "create", "crawl", "--dir", dir+"/pods")
	profile := t.TempDir()
	run(t, toolLimit, "cp", dir+"/pods/crawl.profile", profile)

	w := startWorkers(daemons, profile, good)
	settled := w.claims()
	last := len(w.all) - 1
	for i := range slices.Backward(w.all) {
		w.replace(i, good)
		w.ready(i)
		w.awaitChildren(i)
	}
	rolled := w.claims()[len(settled):]
	if len(rolled) != workerShards || !maps.Equal(latestOwners(rolled), latestOwners(settled)) {
		t.Errorf("want one claim of each shard, by its former owner; before the roll: %v; in it: %v", settled, rolled)
	}

	// A pod cannot be ready before it has started, so the time from its start is an upper bound.
	w.replace(last, broken)
	until(t, patience, "the broken pod is not ready", func() bool {
		page, _ := feed(t, "", []string{"curl", "-si", "http://" + w.containers[last].address + ":8080/readyz?verbose"})
		return strings.HasPrefix(page, "HTTP/1.1 503") && strings.Contains(page, "keeps failing on 2 of 2")
	}, w.all[last])
	probe := w.set.Spec.Template.Spec.Containers[0].ReadinessProbe
	noticed := time.Since(w.all[last].Started) + time.Duration(probe.FailureThreshold*probe.PeriodSeconds)*time.Second
	t.Logf("kubelet notices the broken build within %v", noticed)
	if noticed >= time.Duration(w.set.Spec.MinReadySeconds)*time.Second || w.passesProbes(last) {
		t.Errorf("the roll goes on after %d s", w.set.Spec.MinReadySeconds)
	}
	w.replace(last, good)
	w.ready(last)
	w.awaitChildren(last)
	if mended := w.claims()[len(settled)+len(rolled):]; len(mended) != workerShards/len(w.all) {
		t.Errorf("the broken build has moved shards: %v", mended)
	}
	stopAll(t, patience, w.all...)
	stopAll(t, patience, daemons.all...)
}

// buildCrawler returns a static program whose main function has that body.
func buildCrawler(t *testing.T, body string) string {
	dir := t.TempDir()
	writeFile(t, dir+"/main.go", `package main; import ("fmt"; "os"; "time"); func main() {`+body+`}`, 0o644)
	run(t, distLimit, "env", "CGO_ENABLED=0", "go", "-C", dir, "build", "-trimpath", "-o", "crawl", "main.go")
	return dir + "/crawl"
}

// workers are the pods of workers.yaml.
type workers struct {
	*pods
	apps  []string   // for each pod, the directory that it has as /app
	ended []*process // the pods that were replaced
}

// startWorkers starts the pods in order, on addresses from .21 on, and waits until they have equal shares.
func startWorkers(daemons *pods, profile, program string) *workers {
	t, n := daemons.t, daemons.net
	m := loadManifests(t, "workers.yaml")
	w := &workers{pods: &pods{t: t, net: n, set: m.sets[0]}}
	spec := w.set.Spec.Template.Spec
	im := ourImage(t)
	im.entrypoint = spec.Containers[0].Command
	dev := t.TempDir() // an engine provides /dev/null, which is the children's stdin
	run(t, toolLimit, "mknod", "-m", "666", dev+"/null", "c", "1", "3")
	for i := range *w.set.Spec.Replicas {
		app := t.TempDir()
		run(t, toolLimit, "chmod", "755", app, dev)
		run(t, toolLimit, "install", program, app)
		c := &container{
			name:    podName(w.set, i),
			address: n.address(21 + int(i)),
			image:   im,
			hosts:   daemons.containers[0].hosts,
			env:     podEnv(t, m, w.set, i),
			args:    podArgs(t, m, w.set, i),
			mounts:  map[string]string{app: "/app", dev: "/dev"},
			user:    fmt.Sprintf("%d:%d", *spec.SecurityContext.RunAsUser, *spec.SecurityContext.RunAsGroup),
		}
		for _, v := range spec.Containers[0].VolumeMounts {
			c.mounts[w.volume(v.Name, map[string]string{"crawl-profile": profile})] = v.MountPath
		}
		w.apps, w.containers, w.all = append(w.apps, app), append(w.containers, c), append(w.all, n.startContainer(c))
		w.ready(int(i))
	}
	until(t, patience, "each pod works on its share", func() bool {
		shares := map[string]int{}
		for _, member := range latestOwners(w.claims()) {
			shares[member]++
		}
		return !slices.ContainsFunc(w.containers, func(c *container) bool { return shares[c.name] != workerShards/len(w.all) })
	}, w.all...)
	return w
}

// replace does what a StatefulSet does: it starts the successor only after the pod has ended.
func (w *workers) replace(i int, program string) {
	w.all[i].stop(patience)
	w.ended = append(w.ended, w.all[i])
	if err := os.Remove(filepath.Join(w.apps[i], "crawl")); err != nil {
		w.t.Fatal(err)
	}
	run(w.t, toolLimit, "install", program, w.apps[i])
	w.all[i] = w.net.startContainer(w.containers[i])
}

func (w *workers) awaitChildren(i int) {
	until(w.t, patience, w.containers[i].name+" works on its share", func() bool {
		return len(claimLine.FindAllString(w.all[i].stdout.String(), -1)) >= workerShards/len(w.all)
	}, w.all...)
}

// A shardClaim is the start of a child of the good build.
type shardClaim struct {
	shard, member string
	token         int
}

var claimLine = regexp.MustCompile(`claim --shard=(\d+) (\S+) (\d+)\n`)

// claims returns all claims so far, in the order of their tokens.
func (w *workers) claims() (all []shardClaim) {
	for _, p := range slices.Concat(w.ended, w.all) {
		for _, match := range claimLine.FindAllStringSubmatch(p.stdout.String(), -1) {
			token, _ := strconv.Atoi(match[3]) // the pattern admits only digits
			all = append(all, shardClaim{match[1], match[2], token})
		}
	}
	slices.SortFunc(all, func(a, b shardClaim) int { return a.token - b.token })
	return all
}

func latestOwners(claims []shardClaim) map[string]string {
	owners := map[string]string{}
	for _, c := range claims {
		owners[c.shard] = c.member
	}
	return owners
}
