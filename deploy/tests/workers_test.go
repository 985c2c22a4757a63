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
	"syscall"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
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
	if set.Spec.PodManagementPolicy != appsv1.ParallelPodManagement {
		t.Error("an evicted pod gets no successor while a pod before it is new or lost")
	}
	if set.Spec.Template.Spec.Containers[0].ReadinessProbe.InitialDelaySeconds < 30 {
		t.Error("a roll may go on before a broken build has shown")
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

// agentDirectory has the socket that members try by themselves.
const agentDirectory = "/run/muster-agent"

func TestSidecarManifest(t *testing.T) {
	spec := loadManifests(t, "workers.yaml").sets[0].Spec.Template.Spec
	if len(spec.InitContainers) != 1 || len(spec.Containers) != 1 {
		t.Fatal("want the agent as an init container, and the worker as a plain one")
	}
	worker, agent := spec.Containers[0], spec.InitContainers[0]
	if !is(agent.RestartPolicy, corev1.ContainerRestartPolicyAlways) {
		t.Error("the agent is no sidecar, so the worker waits for its end")
	}
	if agent.StartupProbe != nil || agent.ReadinessProbe != nil || agent.LivenessProbe != nil {
		t.Error("a probe of the agent decides the pod's readiness")
	}
	if is(spec.ShareProcessNamespace, true) {
		t.Error("muster run is not the first process of its pid namespace")
	}
	socket := volumeAt(t, spec, agent, agentDirectory)
	if socket.EmptyDir == nil || volumeAt(t, spec, worker, agentDirectory).Name != socket.Name {
		t.Errorf("the containers share no emptyDir at %s", agentDirectory)
	}
	// The worker starts only after the agent, which exits without a profile.
	if is(agentSecret(t, spec, agent).Optional, true) {
		t.Error("a missing Secret shows as an agent that keeps crashing, and not by its name")
	}
}

func TestDaemonSetManifest(t *testing.T) {
	m := loadManifests(t, "agents.yaml")
	set, namespace := m.daemonSets[0], m.namespaces[0]
	spec := set.Spec.Template.Spec
	agent := spec.Containers[0]
	if set.Namespace != namespace.Name || namespace.Labels["pod-security.kubernetes.io/enforce"] != "privileged" {
		t.Error("the pods' namespace may forbid their hostPath")
	}
	if !maps.Equal(set.Spec.Selector.MatchLabels, set.Spec.Template.Labels) {
		t.Error("the selector does not find the pods")
	}
	if set.Spec.UpdateStrategy.RollingUpdate.MaxSurge.IntValue() != 0 {
		t.Error("a roll starts an agent while its predecessor has the socket")
	}
	if host := volumeAt(t, spec, agent, agentDirectory).HostPath; host == nil || host.Path != agentDirectory {
		t.Errorf("the socket is not in the node's %s", agentDirectory)
	}
	if agent.LivenessProbe.HTTPGet.Path != "/healthz" || !slices.Contains(agent.Args, fmt.Sprint("--http=0.0.0.0:", agent.Ports[0].ContainerPort)) {
		t.Error("kubelet kills an agent that only waits for its cluster")
	}
	agentSecret(t, spec, agent)
	checkUnprivileged(t, agent)
}

// volumeAt returns the volume that a container has at a path.
func volumeAt(t *testing.T, spec corev1.PodSpec, c corev1.Container, path string) corev1.Volume {
	t.Helper()
	for _, mount := range c.VolumeMounts {
		for _, v := range spec.Volumes {
			if mount.MountPath == path && mount.Name == v.Name {
				return v
			}
		}
	}
	t.Fatalf("container %s has no volume at %s", c.Name, path)
	return corev1.Volume{}
}

// agentSecret returns the Secret with an agent's profile, which must be the one that the page makes.
func agentSecret(t *testing.T, spec corev1.PodSpec, agent corev1.Container) *corev1.SecretVolumeSource {
	t.Helper()
	dir, file := filepath.Split(strings.TrimPrefix(agent.Args[0], "--profile="))
	secret := volumeAt(t, spec, agent, filepath.Clean(dir)).Secret
	wantSaid(t, run(t, toolLimit, "cat", filepath.Join(in.Repo, containersPage)), "create secret generic "+secret.SecretName+" --from-file=pods/"+file)
	return secret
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
	run(t, toolLimit, in.Muster, "profiles", "create", "agents", "--agent", "--dir", dir+"/pods")
	profile, agentProfile := t.TempDir(), t.TempDir()
	run(t, toolLimit, "cp", dir+"/pods/crawl.profile", profile)
	run(t, toolLimit, "cp", dir+"/pods/agents.profile", agentProfile)

	// The workers need no sidecar, so only the last step starts one.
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
	unready := time.Since(w.all[last].Started)
	t.Logf("the broken build is unready within %v", unready)
	if unready >= time.Duration(probe.InitialDelaySeconds)*time.Second || w.passesProbes(last) {
		t.Errorf("the roll goes on after the first probe, at %d s", probe.InitialDelaySeconds)
	}
	w.replace(last, good)
	w.ready(last)
	w.awaitChildren(last)
	if mended := w.claims()[len(settled)+len(rolled):]; len(mended) != workerShards/len(w.all) {
		t.Errorf("the broken build has moved shards: %v", mended)
	}
	w.crashBesideSidecar(last, agentProfile, func(args ...string) string { return run(t, toolLimit, tool(args...)...) })
	stopAll(t, patience, w.all[:last]...)
	stopAll(t, patience, daemons.all...)
}

// crashBesideSidecar starts both containers of a pod, each in a pid namespace of its own, and kills the worker.
func (w *workers) crashBesideSidecar(i int, profile string, muster func(...string) string) {
	t, worker := w.t, w.containers[i]
	w.all[i].stop(patience)
	worker.ownPids = true
	crawler := w.net.startContainer(worker)

	spec := w.set.Spec.Template.Spec.InitContainers[0]
	im := ourImage(t)
	im.entrypoint = spec.Command
	sidecar := &container{name: worker.name, ns: worker.ns, image: im, hosts: worker.hosts, user: worker.user, args: spec.Args,
		mounts: map[string]string{}, ownPids: true}
	for _, v := range spec.VolumeMounts {
		if v.MountPath != agentDirectory {
			sidecar.mounts[w.volume(v.Name, map[string]string{"agents-profile": profile})] = v.MountPath
		}
	}
	for source, target := range worker.mounts {
		if target == agentDirectory {
			sidecar.mounts[source] = target
		}
	}
	agent := w.net.startContainer(sidecar)
	until(t, patience, "the sidecar watches its worker", func() bool { return describeCrawl(t, muster).watched() == 1 }, crawler, agent)

	children := run(t, toolLimit, "cat", fmt.Sprintf("/proc/%d/task/%[1]d/children", crawler.Pid()))
	first, err := strconv.Atoi(strings.TrimSpace(children))
	if err == nil {
		err = syscall.Kill(first, syscall.SIGKILL)
	}
	if err != nil {
		t.Fatal(err)
	}
	until(t, patience, "the history says that the death was seen", func() bool {
		return strings.Contains(muster("groups", "history", "crawl"), seenDeath)
	}, agent)
	until(t, patience, "the other pods have taken over", func() bool {
		return !slices.Contains(slices.Collect(maps.Values(latestOwners(w.claims()))), worker.name)
	})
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
