//go:build linux

package deploy

import (
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// quickPackage builds this machine's package from what the other tests have compiled.
func quickPackage(t *testing.T, version string) string {
	t.Helper()
	dir := makeDist(t, in.Repo, "QUICK=1", "PLATFORMS=linux/"+runtime.GOARCH, "VERSION="+version)
	return filepath.Join(dir, "muster_"+version+"_"+runtime.GOARCH+".deb")
}

// debianRoot is a directory that dpkg takes for the root of a system without a running systemd.
type debianRoot struct {
	t   *testing.T
	dir string
}

func newDebianRoot(t *testing.T) debianRoot {
	need(t, "dpkg", "systemd-sysusers")
	r := debianRoot{t, t.TempDir()}
	run(t, toolLimit, "mkdir", "-p", r.path("var/lib/dpkg"), r.path("etc"))
	return r
}

func (r debianRoot) path(name string) string { return filepath.Join(r.dir, name) }

// dpkg runs the package's scripts with this machine's programs, because the root has none.
func (r debianRoot) dpkg(args ...string) string {
	r.t.Helper()
	return run(r.t, patience, append([]string{"dpkg", "--root", r.dir, "--log", r.path("dpkg.log"),
		"--force-script-chrootless", "--force-depends", "--force-unsafe-io", "--path-include=*"}, args...)...)
}

// wantText requires a file that contains the text.
func (r debianRoot) wantText(name, text string) {
	r.t.Helper()
	if data, err := os.ReadFile(r.path(name)); err != nil || !strings.Contains(string(data), text) {
		r.t.Errorf("/%s does not contain %q: %v", name, text, err)
	}
}

func (r debianRoot) wantGone(names ...string) {
	r.t.Helper()
	for _, name := range names {
		if _, err := os.Lstat(r.path(name)); err == nil {
			r.t.Errorf("/%s exists", name)
		}
	}
}

func wantSaid(t *testing.T, out string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(out, text) {
			t.Errorf("want %q in:\n%s", text, out)
		}
	}
}

const (
	enabledLink      = "etc/systemd/system/multi-user.target.wants/muster.service"
	enabledAgentLink = "etc/systemd/system/multi-user.target.wants/muster-agent.service"
)

func (r debianRoot) checkInstall(deb, version string) {
	t := r.t
	wantSaid(t, r.dpkg("--install", deb), "systemctl enable --now muster\n", "systemctl enable --now muster-agent\n")
	wantSaid(t, r.dpkg("--status", "muster"), "Status: install ok installed", "Version: "+version+"\n", "Conffiles:\n /etc/muster/muster.env ")
	wantSaid(t, run(t, toolLimit, r.path("usr/bin/muster"), "version"), "muster "+version+" (commit ")
	wantSaid(t, run(t, toolLimit, "zcat", r.path("usr/share/man/man1/muster.1.gz")), ".TH MUSTER 1")
	for name, text := range map[string]string{
		"usr/lib/systemd/system/muster.service":           "\nExecStart=/usr/bin/muster server\n",
		"usr/lib/systemd/system/muster-agent.service":     "\nExecStart=/usr/bin/muster agent\n",
		"usr/share/muster/agent.env":                      "MUSTER_HTTP=",
		"usr/share/muster/worker.service":                 "\nExecStart=muster run ",
		"usr/share/bash-completion/completions/muster":    "complete -o default",
		"usr/share/zsh/vendor-completions/_muster":        "#compdef muster",
		"usr/share/fish/vendor_completions.d/muster.fish": "complete -c muster",
		"usr/share/muster/muster.env":                     "MUSTER_CONFIG=",
		"usr/share/muster/alerts.yaml":                    "alert:",
		"usr/share/muster/prometheus.yaml":                "scrape_configs:",
		"usr/share/muster/dashboard.json":                 "panels",
		"usr/share/doc/muster/copyright":                  "Apache License",
		"usr/share/doc/muster/docs/troubleshoot.md":       "# Troubleshoot",
		"etc/passwd": "muster:",
	} {
		r.wantText(name, text)
	}
	mode, gid, _ := strings.Cut(strings.TrimSpace(run(t, toolLimit, "stat", "-c", "%a %g", r.path("etc/muster"))), " ")
	if mode != "750" {
		t.Errorf("/etc/muster has mode %s, and the unit wants 750", mode)
	}
	r.wantText("etc/group", "muster:x:"+gid+":")
	r.wantText("etc/passwd", "muster-agent:")
	r.wantGone(enabledLink, enabledAgentLink)
}

// checkUpgradeAndRemoval needs the data of a daemon in /var/lib/muster. To dpkg, a second
// installation of one version is an upgrade.
func (r debianRoot) checkUpgradeAndRemoval(deb string) {
	t := r.t
	const settings, edited = "etc/muster/muster.env", "MUSTER_BROKER_ID=7\n"
	writeFile(t, r.path(settings), edited, 0o644)
	run(t, toolLimit, "mkdir", "-p", filepath.Dir(r.path(enabledLink)))
	run(t, toolLimit, "ln", "-s", "/usr/lib/systemd/system/muster.service", r.path(enabledLink))
	run(t, toolLimit, "ln", "-s", "/usr/lib/systemd/system/muster-agent.service", r.path(enabledAgentLink))
	data := func() (files []string) {
		filepath.WalkDir(r.path("var/lib/muster"), func(name string, _ fs.DirEntry, err error) error {
			files = append(files, name)
			return err
		})
		return files
	}
	before := len(data())

	r.dpkg("--install", deb)
	r.wantText(settings, edited)
	r.dpkg("--remove", "muster")
	r.wantText(settings, edited)
	r.wantGone("usr/bin/muster", "usr/lib/systemd/system/muster.service", "usr/lib/systemd/system/muster-agent.service")
	wantSaid(t, r.dpkg("--purge", "muster"), "kept the records and the registry in /var/lib/muster")
	r.wantGone("etc/muster", "etc/muster-agent", enabledLink, enabledAgentLink)
	r.wantText("etc/passwd", "muster:")
	if after := len(data()); after != before || before < 10 {
		t.Errorf("/var/lib/muster had %d files, and has %d", before, after)
	}
}

// dpkg has deleted the package's own files in /etc/muster when it runs the script.
func TestPurgeNamesTheKeysThatItLeaves(t *testing.T) {
	r := debianRoot{t, t.TempDir()}
	purge := func() string { return run(t, toolLimit, "env", "DPKG_ROOT="+r.dir, "sh", "../release/postrm", "purge") }
	run(t, toolLimit, "mkdir", "-p", r.path("etc/muster"))
	if out := purge(); strings.Contains(out, "/etc/muster") {
		t.Errorf("nothing is left, and the purge says: %s", out)
	}
	writeFile(t, r.path("etc/muster/node-key.pem"), "key", 0o640)
	wantSaid(t, purge(), "node-key.pem", "rm -r /etc/muster")
	r.wantText("etc/muster/node-key.pem", "key")
	run(t, toolLimit, "install", "-D", "/dev/null", r.path("etc/muster-agent/agents.profile"))
	wantSaid(t, purge(), "rm -r /etc/muster-agent")
}

// TestPackageUnderSystemd takes a running daemon and an agent through the life of its package.
func TestPackageUnderSystemd(t *testing.T) {
	soakOnly(t, "builds two packages and boots systemd")
	need(t, "dpkg")
	home := t.TempDir()
	run(t, toolLimit, "cp", quickPackage(t, "1.2.3"), filepath.Join(home, "old.deb"))
	run(t, toolLimit, "cp", quickPackage(t, "1.10.0"), filepath.Join(home, "new.deb"))
	n := newNetwork(t, netip.MustParsePrefix("10.90.9.0/24"))
	m := n.boot("node1", n.address(11), n.address(11)+" node1\n", home)
	m.up()
	for _, step := range []struct{ commands, want string }{
		// The copy of a container's files may forbid packages to stop and start services.
		{"rm -f /usr/sbin/policy-rc.d; dpkg -i old.deb; systemctl show -p ActiveState -p UnitFileState muster", "ActiveState=inactive\nUnitFileState=disabled"},
		{"systemctl enable --now muster; muster topics create orders; echo kept | muster produce orders; stat -c %U /var/lib/muster/muster.json", "\nmuster\n"},
		{"dpkg -i new.deb; /proc/$(systemctl show -p MainPID --value muster)/exe version", "muster 1.10.0 "},
		{"systemctl show -p ActiveState -p UnitFileState muster-agent", "ActiveState=inactive\nUnitFileState=disabled"},
		// The example's settings replace the profile.
		{`sed -n 's/^#MUSTER_PROFILE/MUSTER_PROFILE/p' /usr/share/muster/agent.env >/etc/muster-agent/agent.env; systemctl enable --now muster-agent
until muster cluster agents | grep -w connected; do sleep 0.2; done`, "node1 "},
		{"systemctl stop muster; dpkg -i old.deb; /proc/$(systemctl show -p MainPID --value muster-agent)/exe version", "muster 1.2.3 "},
		{"systemctl stop muster; dpkg -i new.deb; systemctl show -p ActiveState muster; systemctl start muster", "ActiveState=inactive"},
		{"dpkg --remove muster; systemctl show -p ActiveState muster", "ActiveState=inactive"},
		{"systemctl show -p ActiveState muster-agent; rm /etc/muster-agent/agent.env", "ActiveState=inactive"},
		{"dpkg --purge muster; find /etc -name 'muster*' | wc -l", "rm -r /var/lib/muster\n0\n"},
		{"dpkg -i new.deb; systemctl start muster; muster consume orders --from-beginning -c 1", "\nkept\n"},
	} {
		wantSaid(t, m.exec(t, "sh", "-ec", step.commands), step.want)
	}
}
