//go:build linux

package deploy

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/cli"
	"github.com/compose-spec/compose-go/v2/types"
)

// loadCompose reads compose.yaml and its overlays as Compose itself does: against the schema, with
// merges and defaults.
func loadCompose(t *testing.T, overlays ...string) *types.Project {
	t.Helper()
	var files []string
	for _, name := range append([]string{"compose.yaml"}, overlays...) {
		files = append(files, filepath.Join(in.Repo, "deploy/compose", name))
	}
	options, err := cli.NewProjectOptions(files, cli.WithoutEnvironmentResolution)
	if err != nil {
		t.Fatal(err)
	}
	p, err := options.LoadProject(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestComposeFile(t *testing.T) {
	p := loadCompose(t)
	subnet := netip.MustParsePrefix(p.Networks["muster"].Ipam.Config[0].Subnet)
	im := ourImage(t)
	used := map[string]string{}
	for name, s := range p.Services {
		if s.Build.Context != in.Repo {
			t.Errorf("%s is built in %s, want the top of the repository", name, s.Build.Context)
		}
		if s.Build.Dockerfile != containerfile {
			t.Errorf("%s is built from %s", name, s.Build.Dockerfile)
		}
		if !s.ReadOnly || !slices.Equal(s.CapDrop, []string{"ALL"}) || !slices.Equal(s.SecurityOpt, []string{"no-new-privileges:true"}) {
			t.Errorf("%s may do more than it needs", name)
		}
		if len(s.Ports) > 0 {
			// The etcds have no authentication: it is the network that keeps others out.
			t.Errorf("%s publishes ports", name)
		}
		if len(s.Volumes) != 1 || s.Volumes[0].Target != im.volumes[0] || p.Volumes[s.Volumes[0].Source].Name == "" {
			t.Errorf("%s has the volumes %v, want a named one at %s", name, s.Volumes, im.volumes[0])
			continue
		}
		address := s.Networks["muster"].Ipv4Address
		if a, err := netip.ParseAddr(address); err != nil || !subnet.Contains(a) {
			t.Errorf("%s has address %s, which is not in %s", name, address, subnet)
		}
		for _, own := range []string{s.Volumes[0].Source, address, *s.Environment["MUSTER_BROKER_ID"], *s.Environment["MUSTER_ADVERTISE"]} {
			if used[own] != "" {
				t.Errorf("%s and %s share %s", name, used[own], own)
			}
			used[own] = name
		}
		member := fmt.Sprintf("%s=http://%s:2380", *s.Environment["MUSTER_ETCD_NAME"], address)
		if !slices.Contains(strings.Split(*s.Environment["MUSTER_ETCD_INITIAL_CLUSTER"], ","), member) {
			t.Errorf("the initial cluster of %s has no %s", name, member)
		}
	}
	for name, s := range p.Services {
		want := []string{"CMD", "/usr/bin/muster", "brokers", "describe", *s.Environment["MUSTER_BROKER_ID"]}
		if s.HealthCheck == nil || !slices.Equal(s.HealthCheck.Test, want) {
			t.Errorf("%s is healthy by %v, want %v", name, s.HealthCheck, want)
		}
	}
	if len(p.Services) != 3 {
		t.Errorf("%d services, want 3", len(p.Services))
	}
}

// An engine that stops ends its containers with status 0.
func TestContainersReturnWithTheirEngine(t *testing.T) {
	for _, overlays := range [][]string{nil, {"secure.yaml"}} {
		for name, s := range loadCompose(t, overlays...).Services {
			if s.Restart != types.RestartPolicyUnlessStopped {
				t.Errorf("%s with %v has the restart policy %q", name, overlays, s.Restart)
			}
		}
	}
	page, err := os.ReadFile("../../docs/deploy-containers.md")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(page)) {
		if strings.HasPrefix(line, "docker run -d") && !strings.Contains(line, "--restart unless-stopped") {
			t.Errorf("no restart policy in: %s", line)
		}
	}
}

// An engine refuses to start a container with a ulimit above its own hard limit.
func TestComposeDemandsNoLimitsOfTheEngine(t *testing.T) {
	for name, s := range loadCompose(t, "secure.yaml").Services {
		if len(s.Ulimits) > 0 {
			t.Errorf("%s has ulimits", name)
		}
	}
}

// services are those of a project, run as Compose would, on a bridge of the same addresses.
type services struct {
	net        *network
	containers []*container
	all        []*process
}

// startServices returns when all are healthy. Their bind mounts come from checkout.
func startServices(t *testing.T, p *types.Project, checkout string) *services {
	t.Helper()
	im := ourImage(t)
	up := &services{net: newNetwork(t, netip.MustParsePrefix(p.Networks["muster"].Ipam.Config[0].Subnet))}
	for _, name := range p.ServiceNames() {
		s := p.Services[name]
		c := &container{name: s.Hostname, address: s.Networks["muster"].Ipv4Address, image: im, env: s.Environment.ToMapping(), args: s.Command, mounts: map[string]string{}}
		for _, v := range s.Volumes {
			if v.Type == types.VolumeTypeBind {
				c.mounts[checkout+strings.TrimPrefix(v.Source, in.Repo)] = v.Target
			} else {
				c.mounts[volume(t, uidOf(t, im.user))] = v.Target
			}
		}
		up.containers = append(up.containers, c)
		up.all = append(up.all, up.net.startContainer(c))
	}
	for i, name := range p.ServiceNames() {
		up.ready(t, i)
		up.containers[i].exec(t, toolLimit, p.Services[name].HealthCheck.Test[1:]...)
	}
	return up
}

func (s *services) ready(t *testing.T, i int) {
	t.Helper()
	until(t, patience, s.containers[i].name+" is ready", func() bool {
		url := s.containers[i].address + ":8080/readyz"
		curl := exec.Command("curl", "-fs", "-m", "10", "http://"+url)
		for source, target := range s.containers[i].mounts {
			if target == "/etc/muster" {
				curl = exec.Command("curl", "-fs", "-m", "10", "--cacert", source+"/ca.pem", "https://"+url)
			}
		}
		return strings.HasPrefix(s.all[i].stdout.String(), "ready") && curl.Run() == nil
	}, s.all[i])
}

// TestCompose works with the three services from this host and from a container.
func TestCompose(t *testing.T) {
	soakOnly(t, "builds the image")
	up := startServices(t, loadCompose(t), in.Repo)
	n, containers, all := up.net, up.containers, up.all
	// A tool on the host, as the head of the file says.
	host := &nodes{ids: []int{1, 2, 3}, tool: func(args ...string) []string {
		return append([]string{"env", "MUSTER_ETCD_ENDPOINTS=http://" + containers[0].address + ":2379", in.Muster}, args...)
	}}
	host.brokers(t, 1, 2, 3)
	work(t, host)

	// One dies; the others go on, and it comes back to what it had.
	all[1].Kill()
	host.brokers(t, 1, 3)
	run(t, toolLimit, host.tool("topics", "create", "meanwhile", "--partitions", "2")...)
	all[1] = n.startContainer(containers[1])
	up.ready(t, 1)
	host.brokers(t, 1, 2, 3)
	again := &nodes{ids: []int{1, 2, 3}, tool: containers[2].tool}
	again.brokers(t, 1, 2, 3)
	stopAll(t, patience, all...)
}

// uidOf is the number in USER.
func uidOf(t *testing.T, user string) int {
	t.Helper()
	text, _, _ := strings.Cut(user, ":")
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatalf("user %q: %v", user, err)
	}
	return n
}
