//go:build linux

package deploy

import (
	"bytes"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/yaml"
)

// userImages is what a reader writes into images/kustomization.yaml.
const userImages = `apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
images:
  - {name: muster, newName: example.com/muster, newTag: "1"}
  - {name: crawl, newName: example.com/crawl, newTag: "1"}
  - {name: shell, newName: example.com/shell, newTag: "1"}
`

// kustomize returns what kubectl makes of a directory below deploy/kubernetes, after a line was
// appended to its kustomization. It replaces ORDINAL by 1, as the manual does with sed.
func kustomize(t *testing.T, dir, line string) *manifests {
	t.Helper()
	source, files := os.DirFS(filepath.Join(in.Repo, "deploy/kubernetes")), filesys.MakeFsInMemory()
	err := fs.WalkDir(source, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := fs.ReadFile(source, name)
		if err != nil {
			return err
		}
		switch name {
		case path.Join(dir, "kustomization.yaml"):
			data = append(data, line+"\n"...)
		case "images/kustomization.yaml":
			data = []byte(userImages)
		}
		return files.WriteFile("/"+name, data)
	})
	if err != nil {
		t.Fatal(err)
	}
	objects, err := krusty.MakeKustomizer(krusty.MakeDefaultOptions()).Run(files, path.Join("/", dir))
	if err != nil {
		t.Fatal(err)
	}
	text, err := objects.AsYaml()
	if err != nil {
		t.Fatal(err)
	}
	m := &manifests{}
	m.add(t, dir, bytes.ReplaceAll(text, []byte("ORDINAL"), []byte("1")))
	return m
}

func (m *manifests) podSpecs() (specs []corev1.PodSpec) {
	for _, p := range m.pods {
		specs = append(specs, p.Spec)
	}
	for _, s := range m.sets {
		specs = append(specs, s.Spec.Template.Spec)
	}
	for _, s := range m.daemonSets {
		specs = append(specs, s.Spec.Template.Spec)
	}
	for _, j := range m.cronJobs {
		specs = append(specs, j.Spec.JobTemplate.Spec.Template.Spec)
	}
	return specs
}

func TestKustomizationsTakeTheirImagesFromOnePlace(t *testing.T) {
	for _, dir := range []string{".", "agents", "backup", "external", "recover", "restore", "volume", "workers"} {
		t.Run(dir, func(t *testing.T) {
			specs := kustomize(t, dir, "").podSpecs()
			if len(specs) != 1 {
				t.Fatalf("it has %d kinds of pods", len(specs))
			}
			for _, c := range slices.Concat(specs[0].InitContainers, specs[0].Containers) {
				if !strings.HasPrefix(c.Image, "example.com/") {
					t.Errorf("container %s has the image %s", c.Name, c.Image)
				}
			}
			if dir != "agents" { // Those have a namespace of their own.
				checkRestricted(t, specs[0])
			}
		})
	}
}

func TestPatchForFiveDaemonsRestartsNoPod(t *testing.T) {
	three, five := kustomize(t, ".", ""), kustomize(t, ".", "  - path: five-patch.yaml")
	if n := *five.sets[0].Spec.Replicas; n != 5 {
		t.Errorf("the set has %d replicas", n)
	}
	checkEnv(t, five, five.sets[0])
	if !reflect.DeepEqual(three.sets[0].Spec.Template, five.sets[0].Spec.Template) {
		t.Error("the patch changes the pods' template")
	}
}

// A recovery with other settings would write a member that the daemon does not take for itself.
func TestRecoveryPodsHaveTheDaemonsSettings(t *testing.T) {
	m := kustomize(t, ".", "")
	daemon := m.sets[0]
	want := podEnv(t, m, daemon, 1)
	for _, dir := range []string{"recover", "restore"} {
		pod := kustomize(t, dir, "").pods[0]
		set := daemon.DeepCopy()
		set.Spec.Template.Spec = pod.Spec
		checkEnv(t, m, set)
		got := podEnv(t, m, set, 1)
		for _, name := range strings.Fields("DATA_DIR ETCD_NAME ETCD_INITIAL_CLUSTER ETCD_LISTEN_PEER ETCD_CACERT ETCD_CERT ETCD_KEY") {
			if name = "MUSTER_" + name; got[name] == "" || got[name] != want[name] {
				t.Errorf("%s: %s is %q, and the daemon has %q", dir, name, got[name], want[name])
			}
		}
		claim := volumeAt(t, pod.Spec, pod.Spec.Containers[0], want["MUSTER_DATA_DIR"]).PersistentVolumeClaim.ClaimName
		if pod.Name != podName(daemon, 1) || claim != daemon.Spec.VolumeClaimTemplates[0].Name+"-"+pod.Name {
			t.Errorf("%s: the pod %s has the claim %s", dir, pod.Name, claim)
		}
		if labels.SelectorFromSet(daemon.Spec.Selector.MatchLabels).Matches(labels.Set(pod.Labels)) {
			t.Errorf("%s: the StatefulSet would adopt the pod", dir)
		}
	}
}

func TestPatchForTheNodesAgentRemovesTheSidecar(t *testing.T) {
	spec := kustomize(t, "workers", "patches: [{path: node-agent-patch.yaml}]").podSpecs()[0]
	socket := volumeAt(t, spec, spec.Containers[0], agentDirectory)
	if len(spec.InitContainers) > 0 || socket.EmptyDir != nil || socket.HostPath == nil || socket.HostPath.Path != agentDirectory {
		t.Errorf("want no sidecar, and the node's socket; got %d init containers and %+v", len(spec.InitContainers), socket)
	}
}

// A secretKey names a value in a Secret.
type secretKey struct{ Name, Key string }

type podMonitor struct {
	Selector            struct{ MatchLabels map[string]string }
	JobLabel            string
	PodMetricsEndpoints []struct {
		Port, Scheme string
		BasicAuth    struct{ Username, Password secretKey }
		TLSConfig    struct {
			ServerName string
			CA         struct{ Secret secretKey }
		}
		Relabelings []struct{ TargetLabel string }
	}
}

func readPodMonitor(t *testing.T) podMonitor {
	var monitor struct{ Spec podMonitor }
	if err := yaml.Unmarshal([]byte(run(t, toolLimit, "cat", filepath.Join(in.Repo, "deploy/kubernetes/podmonitor.yaml"))), &monitor); err != nil {
		t.Fatal(err)
	}
	return monitor.Spec
}

func TestPodMonitorFitsThePodsAndTheAlerts(t *testing.T) {
	monitor := readPodMonitor(t)
	pod, endpoint := kustomize(t, ".", "").sets[0].Spec.Template, monitor.PodMetricsEndpoints[0]
	if !reflect.DeepEqual(monitor.Selector.MatchLabels, pod.Labels) {
		t.Error("the selector does not find the pods")
	}
	if probe := pod.Spec.Containers[0].ReadinessProbe.HTTPGet; endpoint.Port != probe.Port.StrVal || !strings.EqualFold(endpoint.Scheme, string(probe.Scheme)) {
		t.Errorf("it scrapes %s at the port %s, unlike the probes", endpoint.Scheme, endpoint.Port)
	}
	wantSaid(t, run(t, toolLimit, "cat", filepath.Join(in.Repo, containersPage)), "--dir pods "+endpoint.TLSConfig.ServerName+" ")
	wantSaid(t, run(t, toolLimit, "cat", filepath.Join(in.Repo, "deploy/prometheus/alerts.yaml")),
		`up{job="`+pod.Labels[monitor.JobLabel]+`"}`, "by ("+endpoint.Relabelings[0].TargetLabel+")")
}
