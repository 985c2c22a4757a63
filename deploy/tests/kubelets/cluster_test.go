//go:build linux

package kubelets

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	kubeconfigVariable = "MUSTER_TEST_KUBECONFIG"
	loadVariable       = "MUSTER_TEST_LOAD_IMAGE"
	// patience bounds one command or one wait. A drain of all nodes is the longest.
	patience = 15 * time.Minute
)

// A cluster is the disposable Kubernetes, as a reader of the manual reaches it.
type cluster struct {
	t   *testing.T
	env []string
	dir string // the reader's working directory
}

// openCluster refuses a cluster that somebody may need. Without the variables, it skips the test also in CI.
func openCluster(t *testing.T) *cluster {
	if os.Getenv(kubeconfigVariable) == "" || os.Getenv(loadVariable) == "" {
		t.Skipf("not run: it needs %s and %s", kubeconfigVariable, loadVariable)
	}
	rig.Need(t, "kubectl", "make", "busybox")
	config := os.Getenv(kubeconfigVariable)
	if info, err := os.Stat(config); err != nil || info.IsDir() || !filepath.IsAbs(config) {
		t.Fatalf("%s is %q, want the absolute path of a kubeconfig", kubeconfigVariable, config)
	}
	// With another home, neither kubectl nor muster finds the user's own clusters.
	env := append(rig.EnvironmentWithout("MUSTER_", "KUBE", "XDG_"), "KUBECONFIG="+config, "HOME="+t.TempDir())
	c := &cluster{t: t, env: env, dir: t.TempDir()}
	c.kubectl("config", "current-context") // Without a context, kubectl would try localhost.
	objects := c.kubectl("get", "pods,deployments,statefulsets,daemonsets,jobs,cronjobs,persistentvolumeclaims,secrets", "--all-namespaces",
		"-o", `jsonpath={range .items[*]}{.metadata.namespace}/{.kind}/{.metadata.name}{"\n"}{end}`)
	if found := otherWorkloads(objects); len(found) > 0 {
		t.Fatalf("this test drains nodes and deletes volumes, so it refuses a cluster that has other workloads: %s", strings.Join(found[:min(len(found), 10)], ", "))
	}
	nodes := c.kubectl("get", "nodes", "-o", `jsonpath={range .items[*]}node{.spec.taints[?(@.effect=="NoSchedule")].key}{" "}{end}`)
	if n := strings.Count(nodes, "node "); n < 5 {
		t.Fatalf("the cluster has %d nodes that take pods, want 5", n)
	}
	t.Log(c.kubectl("version"))
	return c
}

// otherWorkloads returns the lines NAMESPACE/KIND/NAME that are no part of Kubernetes itself, or of kind's storage.
func otherWorkloads(objects string) []string {
	return slices.DeleteFunc(strings.Fields(objects), func(object string) bool {
		return strings.HasPrefix(object, "kube-system/") || strings.HasPrefix(object, "local-path-storage/")
	})
}

func (c *cluster) command(ctx context.Context, argv ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir = c.dir
	cmd.Env = c.env
	cmd.WaitDelay = time.Second
	return cmd
}

// try runs kubectl in the daemons' namespace, and returns its stdout.
func (c *cluster) try(input string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience) // Cleanups call it too.
	defer cancel()
	cmd := c.command(ctx, append([]string{"kubectl", "-n", "muster"}, args...)...)
	var stderr strings.Builder
	cmd.Stdin = strings.NewReader(input)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", cmd, err, out, &stderr)
	}
	return string(out), err
}

func (c *cluster) kubectl(args ...string) string {
	c.t.Helper()
	out, err := c.try("", args...)
	if err != nil {
		c.t.Fatal(err)
	}
	return out
}

func (c *cluster) muster(args ...string) string {
	c.t.Helper()
	return c.kubectl(append([]string{"exec", "muster-0", "--", "muster"}, args...)...)
}

// await polls slowly, because each call of kubectl takes processor time from the nodes.
func (c *cluster) await(what string, is func() bool) {
	c.t.Helper()
	const limit = 5 * time.Minute
	for end := time.Now().Add(limit); !is(); time.Sleep(time.Second) {
		if time.Now().After(end) {
			c.t.Fatalf("not within %s: %s", limit, what)
		}
	}
}

// pods returns a line for each pod of an application, which changes when the pod is replaced or a container restarts.
func (c *cluster) pods(application string) string {
	c.t.Helper()
	return c.kubectl("get", "pods", "-l", "app.kubernetes.io/name="+application,
		"-o", `jsonpath={range .items[*]}{.metadata.name} {.metadata.uid} {.status.containerStatuses[*].restartCount}{"\n"}{end}`)
}

// wantMembers requires that etcd has exactly n members, which all answer.
func (c *cluster) wantMembers(n int) {
	c.t.Helper()
	var table string
	defer func() { c.t.Log(table) }()
	c.await(fmt.Sprintf("etcd has %d members", n), func() bool {
		table = c.muster("cluster", "members")
		return strings.Count(table, "\nmuster-") == n && strings.Count(table, " yes\n") == n
	})
}

// leave empties the cluster after a pass. After a failure it leaves all as it is, and logs the state.
func (c *cluster) leave() {
	if !c.t.Failed() {
		c.kubectl("delete", "namespace", "muster")
		return
	}
	for _, args := range []string{"get pods,pvc -o wide", "logs -l app.kubernetes.io/name --all-containers --prefix --tail 15"} {
		out, err := c.try("", strings.Fields(args)...)
		c.t.Log(out, err)
	}
}

func TestOtherWorkloadsAreFound(t *testing.T) {
	got := otherWorkloads("kube-system/Pod/coredns\ndefault/Pod/shop\nlocal-path-storage/Pod/p\nkube-systems/Job/j\nmuster/PersistentVolumeClaim/data-muster-0\n")
	if want := []string{"default/Pod/shop", "kube-systems/Job/j", "muster/PersistentVolumeClaim/data-muster-0"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
