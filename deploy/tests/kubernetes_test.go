//go:build linux

package deploy

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/yaml"
)

// manifests are the objects of a directory, in the types of the API.
type manifests struct {
	namespaces []*corev1.Namespace
	services   []*corev1.Service
	configMaps []*corev1.ConfigMap
	budgets    []*policyv1.PodDisruptionBudget
	policies   []*networkingv1.NetworkPolicy
	sets       []*appsv1.StatefulSet
	daemonSets []*appsv1.DaemonSet
	claims     []*corev1.PersistentVolumeClaim
	pods       []*corev1.Pod
	cronJobs   []*batchv1.CronJob
}

// loadManifests decodes strictly: a field that the API does not have is an error, and
// so is one that stands twice.
func loadManifests(t *testing.T, files ...string) *manifests {
	t.Helper()
	m := &manifests{}
	for _, name := range files {
		data, err := os.ReadFile(filepath.Join(in.Repo, "deploy/kubernetes", name))
		if err != nil {
			t.Fatal(err)
		}
		m.add(t, name, data)
	}
	return m
}

func (m *manifests) add(t *testing.T, name string, data []byte) {
	t.Helper()
	for i, doc := range bytes.Split(data, []byte("\n---\n")) {
		var head struct {
			APIVersion string `json:"apiVersion"`
			Kind       string `json:"kind"`
		}
		if err := yaml.Unmarshal(doc, &head); err != nil {
			t.Fatalf("%s, object %d: %v", name, i, err)
		}
		var err error
		switch head.APIVersion + " " + head.Kind {
		case "v1 Namespace":
			err = decode(doc, &m.namespaces)
		case "v1 Service":
			err = decode(doc, &m.services)
		case "v1 ConfigMap":
			err = decode(doc, &m.configMaps)
		case "v1 PersistentVolumeClaim":
			err = decode(doc, &m.claims)
		case "v1 Pod":
			err = decode(doc, &m.pods)
		case "policy/v1 PodDisruptionBudget":
			err = decode(doc, &m.budgets)
		case "networking.k8s.io/v1 NetworkPolicy":
			err = decode(doc, &m.policies)
		case "apps/v1 StatefulSet":
			err = decode(doc, &m.sets)
		case "apps/v1 DaemonSet":
			err = decode(doc, &m.daemonSets)
		case "batch/v1 CronJob":
			err = decode(doc, &m.cronJobs)
		default:
			err = fmt.Errorf("%s %s is not known here", head.APIVersion, head.Kind)
		}
		if err != nil {
			t.Fatalf("%s, object %d: %v", name, i, err)
		}
	}
}

func decode[T any](doc []byte, list *[]*T) error {
	v := new(T)
	if err := yaml.UnmarshalStrict(doc, v); err != nil {
		return err
	}
	*list = append(*list, v)
	return nil
}

var variants = []string{"embedded", "external"}

func loadVariant(t *testing.T, variant string) *manifests {
	t.Helper()
	m := loadManifests(t, "namespace.yaml", variant+"/muster.yaml")
	if len(m.namespaces) != 1 || len(m.services) != 1 || len(m.budgets) != 1 || len(m.sets) != 1 {
		t.Fatalf("%s: %d namespaces, %d services, %d budgets, %d sets", variant, len(m.namespaces), len(m.services), len(m.budgets), len(m.sets))
	}
	return m
}

// TestManifests checks what the API's types cannot: that names meet.
func TestManifests(t *testing.T) {
	for _, variant := range variants {
		t.Run(variant, func(t *testing.T) {
			m := loadVariant(t, variant)
			set, service, budget := m.sets[0], m.services[0], m.budgets[0]
			checkSelectors(t, m)
			if set.Spec.ServiceName != service.Name || service.Spec.ClusterIP != corev1.ClusterIPNone || !service.Spec.PublishNotReadyAddresses {
				t.Error("pods have no names of their own before they are ready: want the set's service headless, with addresses that are not ready")
			}
			if set.Spec.PodManagementPolicy != appsv1.ParallelPodManagement {
				t.Error("pods start one after the other, and the first waits for a quorum")
			}
			if time.Duration(set.Spec.MinReadySeconds)*time.Second <= staleFor {
				t.Errorf("a roll goes on after %d s, while clients may still have a pod's old address", set.Spec.MinReadySeconds)
			}
			if delay := set.Spec.Template.Spec.Containers[0].ReadinessProbe.InitialDelaySeconds; time.Duration(delay)*time.Second <= staleFor {
				t.Errorf("a pod is ready after %d s, and a roll of parallel pods may ignore minReadySeconds", delay)
			}
			if got := budget.Spec.MaxUnavailable; got == nil || *got != intstr.FromInt32(1) {
				t.Errorf("the budget lets %v pods be away, want 1", got)
			}
			checkAntiAffinity(t, set, set.Spec.Template.Labels)
			checkZones(t, set)
			checkPod(t, m, set, service)
		})
	}
}

// checkSelectors requires that the set, the service and the budget find the pods.
func checkSelectors(t *testing.T, m *manifests) {
	t.Helper()
	set, service, budget := m.sets[0], m.services[0], m.budgets[0]
	for kind, namespace := range map[string]string{"set": set.Namespace, "service": service.Namespace, "budget": budget.Namespace} {
		if namespace != m.namespaces[0].Name {
			t.Errorf("the %s is in namespace %q", kind, namespace)
		}
	}
	pod := labels.Set(set.Spec.Template.Labels)
	for kind, selector := range map[string]map[string]string{
		"set": set.Spec.Selector.MatchLabels, "service": service.Spec.Selector, "budget": budget.Spec.Selector.MatchLabels} {
		if len(selector) == 0 || !labels.SelectorFromSet(selector).Matches(pod) {
			t.Errorf("the selector of the %s, %v, does not find the pods %v", kind, selector, pod)
		}
	}
}

// The ZooKeeper port is closed by default. With zookeeper.yaml it is the only restricted one.
func TestZooKeeperManifest(t *testing.T) {
	for _, variant := range variants {
		m := loadVariant(t, variant)
		set := m.sets[0]
		if listen := podEnv(t, m, set, 0)["MUSTER_ZOOKEEPER_LISTEN"]; listen != "" {
			t.Errorf("%s listens on %s by default", variant, listen)
		}
		m = loadManifests(t, "zookeeper.yaml", "namespace.yaml", variant+"/muster.yaml")
		service, policy := m.services[0], m.policies[0].Spec
		checkPod(t, m, set, service)
		env := podEnv(t, m, set, 0)
		if env["MUSTER_ZOOKEEPER_LISTEN"] != fmt.Sprint("0.0.0.0:", service.Spec.Ports[0].Port) || env["MUSTER_ZOOKEEPER_ALLOW"] == "" {
			t.Errorf("%s does not serve the service's port: %v", variant, env)
		}
		if pod := set.Spec.Template.Labels; !maps.Equal(policy.PodSelector.MatchLabels, pod) || !maps.Equal(service.Spec.Selector, pod) {
			t.Errorf("%s: the policy or the service does not select the pods", variant)
		}
		open := map[int32]bool{}
		for _, rule := range policy.Ingress {
			for _, p := range rule.Ports {
				open[p.Port.IntVal] = open[p.Port.IntVal] || len(rule.From) == 0
			}
		}
		for _, p := range set.Spec.Template.Spec.Containers[0].Ports {
			if toAll, named := open[p.ContainerPort]; !named || toAll == (p.Name == "zookeeper") {
				t.Errorf("%s, port %s: in the policy %t, open to all %t", variant, p.Name, named, toAll)
			}
		}
	}
}

func checkAntiAffinity(t *testing.T, set *appsv1.StatefulSet, pod labels.Set) {
	t.Helper()
	a := set.Spec.Template.Spec.Affinity.PodAntiAffinity
	terms := slices.Clone(a.RequiredDuringSchedulingIgnoredDuringExecution)
	for _, p := range a.PreferredDuringSchedulingIgnoredDuringExecution {
		terms = append(terms, p.PodAffinityTerm)
	}
	if len(terms) != 1 || terms[0].TopologyKey != corev1.LabelHostname ||
		!labels.SelectorFromSet(terms[0].LabelSelector.MatchLabels).Matches(pod) {
		t.Errorf("pods are not kept apart: %+v", terms)
	}
}

// checkZones requires a preference for different zones. A demand would leave the pods pending on nodes without the zone's label.
func checkZones(t *testing.T, set *appsv1.StatefulSet) {
	t.Helper()
	spread := set.Spec.Template.Spec.TopologySpreadConstraints
	if len(spread) != 1 || spread[0].TopologyKey != corev1.LabelTopologyZone || spread[0].WhenUnsatisfiable != corev1.ScheduleAnyway ||
		!labels.SelectorFromSet(spread[0].LabelSelector.MatchLabels).Matches(labels.Set(set.Spec.Template.Labels)) {
		t.Errorf("pods are not spread over zones: %+v", spread)
	}
}

// checkPod checks the pods of daemons.
func checkPod(t *testing.T, m *manifests, set *appsv1.StatefulSet, service *corev1.Service) {
	t.Helper()
	checkContainer(t, m, set, service)
	if got, want := podEnv(t, m, set, 0)["MUSTER_ADVERTISE"], podHost(set, 0)+":9092"; got != want {
		t.Errorf("advertised as %s, want %s", got, want)
	}
}

// checkContainer checks what the pods of daemons and of workers have in common.
func checkContainer(t *testing.T, m *manifests, set *appsv1.StatefulSet, service *corev1.Service) {
	t.Helper()
	spec := set.Spec.Template.Spec
	c := spec.Containers[0]
	if spec.EnableServiceLinks == nil || *spec.EnableServiceLinks {
		t.Error("the variables of the service, MUSTER_PORT and others, would be taken for settings")
	}
	ports := map[string]int32{}
	for _, p := range c.Ports {
		if errs := validation.IsValidPortName(p.Name); len(errs) > 0 {
			t.Errorf("port %s: %v", p.Name, errs)
		}
		ports[p.Name] = p.ContainerPort
	}
	for _, p := range service.Spec.Ports {
		if ports[p.TargetPort.StrVal] != p.Port {
			t.Errorf("port %s of the service goes to %s, which the pod has as %d", p.Name, p.TargetPort.String(), ports[p.TargetPort.StrVal])
		}
	}
	for kind, p := range map[string]*corev1.Probe{"startup": c.StartupProbe, "readiness": c.ReadinessProbe, "liveness": c.LivenessProbe} {
		if p == nil || p.HTTPGet == nil || ports[p.HTTPGet.Port.StrVal] == 0 {
			t.Errorf("%s probe: want a GET on a named port of the pod", kind)
		}
	}
	// These two kill the pod, so they must not depend on etcd.
	for _, p := range []*corev1.Probe{c.StartupProbe, c.LivenessProbe} {
		if p.HTTPGet.Path != "/healthz" {
			t.Errorf("a probe of %s kills a pod that waits for etcd", p.HTTPGet.Path)
		}
	}
	if s := c.StartupProbe; s.FailureThreshold*s.PeriodSeconds < 120 {
		t.Error("a start is cut short")
	}

	volumes := map[string]bool{}
	for _, v := range spec.Volumes {
		volumes[v.Name] = true
	}
	for _, v := range set.Spec.VolumeClaimTemplates {
		volumes[v.Name] = true
	}
	unused := maps.Clone(volumes)
	for _, c := range slices.Concat(spec.InitContainers, spec.Containers) {
		for _, v := range c.VolumeMounts {
			if !volumes[v.Name] {
				t.Errorf("no volume %s", v.Name)
			}
			delete(unused, v.Name)
		}
	}
	for v := range unused {
		t.Errorf("volume %s is not mounted", v)
	}
	checkEnv(t, m, set)
	checkRestricted(t, spec)
}

// checkEnv: files stand in volumes, addresses at ports that the pod has.
func checkEnv(t *testing.T, m *manifests, set *appsv1.StatefulSet) {
	t.Helper()
	c := set.Spec.Template.Spec.Containers[0]
	env := podEnv(t, m, set, 0)
	for name, value := range env {
		if strings.Contains(value, "$(") {
			t.Errorf("%s=%s: a reference to what is not set before", name, value)
		}
		if !strings.HasPrefix(value, "/") || name == "MUSTER_REGISTRY_ROOT" {
			continue
		}
		if !slices.ContainsFunc(c.VolumeMounts, func(v corev1.VolumeMount) bool {
			return value == v.MountPath || strings.HasPrefix(value, v.MountPath+"/")
		}) {
			t.Errorf("%s=%s is in no volume", name, value)
		}
	}
	if variant := env["MUSTER_ETCD_INITIAL_CLUSTER"]; variant != "" {
		var want []string
		for i := range *set.Spec.Replicas {
			want = append(want, fmt.Sprintf("%s=https://%s:2380", podName(set, i), podHost(set, i)))
		}
		if variant != strings.Join(want, ",") {
			t.Errorf("initial cluster %s, want %s", variant, strings.Join(want, ","))
		}
	}
}

// checkRestricted is the restricted profile of Kubernetes' own pod security standards,
// which the namespace enforces, and a root file system that nobody can write.
func checkRestricted(t *testing.T, spec corev1.PodSpec) {
	t.Helper()
	p := spec.SecurityContext
	for what, ok := range map[string]bool{
		"runAsNonRoot":    is(p.RunAsNonRoot, true),
		"runAsUser":       p.RunAsUser != nil && *p.RunAsUser != 0,
		"seccompProfile":  p.SeccompProfile != nil && p.SeccompProfile.Type == corev1.SeccompProfileTypeRuntimeDefault,
		"hostPath":        !slices.ContainsFunc(spec.Volumes, func(v corev1.Volume) bool { return v.HostPath != nil }),
		"automount":       is(spec.AutomountServiceAccountToken, false),
		"host namespaces": !spec.HostNetwork && !spec.HostPID && !spec.HostIPC,
	} {
		if !ok {
			t.Errorf("not restricted: %s", what)
		}
	}
	for _, c := range slices.Concat(spec.InitContainers, spec.Containers) {
		checkUnprivileged(t, c)
	}
}

// checkUnprivileged is the part of checkRestricted that each container sets for itself.
func checkUnprivileged(t *testing.T, container corev1.Container) {
	t.Helper()
	c := container.SecurityContext
	for what, ok := range map[string]bool{
		"allowPrivilegeEscalation": is(c.AllowPrivilegeEscalation, false),
		"readOnlyRootFilesystem":   is(c.ReadOnlyRootFilesystem, true),
		"capabilities":             slices.Equal(c.Capabilities.Drop, []corev1.Capability{"ALL"}) && len(c.Capabilities.Add) == 0,
	} {
		if !ok {
			t.Errorf("container %s is not restricted: %s", container.Name, what)
		}
	}
}

// is reports whether an optional field is set to that value.
func is[T comparable](field *T, want T) bool { return field != nil && *field == want }

// optionalSecret returns where the pods mount a Secret that they can do without.
func optionalSecret(t *testing.T, set *appsv1.StatefulSet, name string) string {
	t.Helper()
	spec := set.Spec.Template.Spec
	for _, v := range spec.Volumes {
		for _, mount := range spec.Containers[0].VolumeMounts {
			if s := v.Secret; mount.Name == v.Name && s != nil && s.SecretName == name && s.Optional != nil && *s.Optional {
				return mount.MountPath
			}
		}
	}
	t.Fatalf("want an optional volume with the Secret %s", name)
	return ""
}

func podName(set *appsv1.StatefulSet, i int32) string { return fmt.Sprintf("%s-%d", set.Name, i) }

// podHost is a name of the pod that the cluster's DNS knows, whatever its domain.
func podHost(set *appsv1.StatefulSet, i int32) string {
	return fmt.Sprintf("%s.%s.%s.svc", podName(set, i), set.Spec.ServiceName, set.Namespace)
}

// podEnv is the environment that kubelet gives the i-th pod: what ConfigMaps say, then
// the list in its order, each value with references to what stands before it.
func podEnv(t *testing.T, m *manifests, set *appsv1.StatefulSet, i int32) map[string]string {
	t.Helper()
	c := set.Spec.Template.Spec.Containers[0]
	env := map[string]string{}
	for _, from := range c.EnvFrom {
		at := slices.IndexFunc(m.configMaps, func(c *corev1.ConfigMap) bool { return c.Name == from.ConfigMapRef.Name })
		if optional := from.ConfigMapRef.Optional; at < 0 && optional != nil && *optional {
			continue
		}
		if at < 0 {
			t.Fatalf("no ConfigMap %s", from.ConfigMapRef.Name)
		}
		maps.Copy(env, m.configMaps[at].Data)
	}
	for _, e := range c.Env {
		value := e.Value
		for name, v := range env {
			value = strings.ReplaceAll(value, "$("+name+")", v)
		}
		if e.ValueFrom != nil {
			switch path := e.ValueFrom.FieldRef.FieldPath; path {
			case "metadata.name":
				value = podName(set, i)
			case "metadata.labels['" + appsv1.PodIndexLabel + "']":
				value = fmt.Sprint(i)
			default:
				t.Fatalf("%s: field %s is not known here", e.Name, path)
			}
		}
		env[e.Name] = value
	}
	return env
}
