//go:build linux

package deploy

import (
	"debug/buildinfo"
	"debug/elf"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
)

// distLimit allows for compiling etcd four times.
const distLimit = 40 * time.Minute

// makeDist builds a release of a checkout, checks its sums and returns its directory.
func makeDist(t *testing.T, checkout string, settings ...string) string {
	t.Helper()
	need(t, "make")
	dir := t.TempDir()
	run(t, distLimit, append([]string{"make", "-C", checkout, "dist", "DIST=" + dir}, settings...)...)
	run(t, toolLimit, "env", "-C", dir, "sha256sum", "--check", "--strict", "SHA256SUMS")
	return dir
}

func TestDistRefusesBadSettings(t *testing.T) {
	need(t, "make")
	for setting, want := range map[string]string{
		"VERSION=1.2":             "want one like 1.2.3",
		"VERSION=1.2.3 beta":      "want one like 1.2.3",
		"VERSION=01.2.3":          "want one like 1.2.3",
		"PLATFORMS=windows/amd64": "want some of: linux/amd64",
	} {
		dir := filepath.Join(t.TempDir(), "dist")
		out, err := exec.CommandContext(t.Context(), "make", "-C", in.Repo, "dist", "DIST="+dir, setting).CombinedOutput()
		if _, missing := os.Stat(dir); err == nil || missing == nil || !strings.Contains(string(out), want) {
			t.Errorf("%s: %v, want a refusal with %q and no directory:\n%s", setting, err, want, out)
		}
	}
}

// TestDist builds the whole release, in a copy of the checkout that has one commit.
func TestDist(t *testing.T) {
	soakOnly(t, "compiles for four platforms")
	need(t, "dpkg", "skopeo")
	clone := func(umask string) string {
		dir := t.TempDir()
		run(t, patience, "sh", "-ec", `umask $2; cd "$0"; git ls-files -co --exclude-standard | tar -c -T - | tar -x --no-same-permissions -m -C "$1"; cd "$1"
			export GIT_AUTHOR_DATE=2027-01-02T03:04:05Z GIT_COMMITTER_DATE=2027-01-02T03:04:05Z
			git init -q; git add .; git -c user.name=test -c user.email=test@example.com commit -qm test`, in.Repo, dir, umask)
		return dir
	}
	sums := func(dir string) string { return run(t, toolLimit, "cat", filepath.Join(dir, "SHA256SUMS")) }
	first := clone("022")
	dist := makeDist(t, first, "VERSION=1.2.3")
	if n := strings.Count(sums(dist), "\n"); n != 7 {
		t.Errorf("the release has %d files, want four archives, two packages and the image", n)
	}
	for _, platform := range []string{"linux_amd64", "linux_arm64", "darwin_amd64", "darwin_arm64"} {
		checkRelease(t, dist, "1.2.3", platform)
	}

	// Another place, time and umask, and the version from a tag, give the same files.
	second := clone("077")
	run(t, toolLimit, "git", "-C", second, "tag", "v1.2.3")
	for line := range strings.Lines(sums(makeDist(t, second, "PLATFORMS=linux/arm64 linux/amd64"))) {
		wantSaid(t, sums(dist), line)
	}

	untagged := makeDist(t, first, "PLATFORMS=linux/"+runtime.GOARCH)
	version := regexp.MustCompile(`\d+\.\d+\.\d+-dev\.20270102030405\+[0-9a-f]{12}`).FindString(sums(untagged))
	checkRelease(t, untagged, version, "linux_"+runtime.GOARCH)
	if changed := run(t, toolLimit, "git", "-C", first, "status", "--porcelain"); changed != "" {
		t.Errorf("make dist has changed the checkout:\n%s", changed)
	}
}

// debianVersion is a version as its package spells it. Debian sorts a tilde before the end of a version.
func debianVersion(version string) string { return strings.Replace(version, "-", "~", 1) }

// TestDistWithoutTag checks the version and the manual of a release of this checkout.
func TestDistWithoutTag(t *testing.T) {
	soakOnly(t, "compiles nfpm and builds a package")
	need(t, "dpkg")
	dist := makeDist(t, in.Repo, "QUICK=1", "PLATFORMS=linux/"+runtime.GOARCH)
	archive, installed := t.TempDir(), t.TempDir()
	run(t, patience, "sh", "-ec", `tar -x --strip-components 1 -C "$1" -f "$0"/*.tar.gz; dpkg-deb --extract "$0"/*.deb "$2"`, dist, archive, installed)

	t.Run("the archive has no dead link", func(t *testing.T) { checkLinks(t, archive) })
	t.Run("the package has no dead link", func(t *testing.T) { checkLinks(t, filepath.Join(installed, "usr/share/doc/muster")) })
	t.Run("the archive has the files that Install copies", func(t *testing.T) {
		_, install, _ := strings.Cut(run(t, toolLimit, "cat", filepath.Join(archive, "docs/deploy.md")), "\n### Install\n")
		pattern := regexp.MustCompile(`\S*systemd/\S+`).FindString(markdownFence.FindString(install))
		wantSaid(t, run(t, toolLimit, "env", "-C", archive, "sh", "-c", "ls "+pattern), "muster.service", "muster.sysusers", "muster.env")
	})
	t.Run("the archive has each manifest", func(t *testing.T) {
		run(t, toolLimit, "diff", "-r", filepath.Join(in.Repo, "deploy/kubernetes"), filepath.Join(archive, "deploy/kubernetes"))
	})
	t.Run("the version sorts between earlier builds and the release", func(t *testing.T) {
		version := strings.Fields(run(t, toolLimit, filepath.Join(archive, "muster"), "version"))[1]
		release, _, isDevelopment := strings.Cut(version, "-dev.")
		if exec.CommandContext(t.Context(), "git", "-C", in.Repo, "describe", "--tags", "--exact-match").Run() == nil {
			t.Skip("this commit has a tag")
		}
		if !isDevelopment {
			t.Fatalf("%s is no development version", version)
		}
		packaged := debianVersion(version)
		wantSaid(t, run(t, toolLimit, "sh", "-c", `dpkg-deb --field "$0"/*.deb`, dist), "Version: "+packaged+"\n")
		run(t, toolLimit, "dpkg", "--compare-versions", packaged, "lt", release)
		for _, earlier := range []string{"0.0.0+20270101235828.ba9f04ac", release + "~dev.20270101235828+ffffffffffff"} {
			run(t, toolLimit, "dpkg", "--compare-versions", packaged, "gt", earlier)
		}
	})
}

var (
	markdownLink    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	markdownHeading = regexp.MustCompile(`(?m)^#+ +(.+)$`)
	markdownFence   = regexp.MustCompile("(?ms)^```.*?^```$")
	notInAnchor     = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// checkLinks requires that each link on the pages below dir leads to a file below dir, and to a heading if it names one.
func checkLinks(t *testing.T, dir string) {
	t.Helper()
	manual := os.DirFS(dir)
	prose := func(page string) string {
		text, err := fs.ReadFile(manual, page)
		if err != nil {
			t.Fatal(err)
		}
		return markdownFence.ReplaceAllString(string(text), "")
	}
	hasHeading := func(page, anchor string) bool {
		return slices.ContainsFunc(markdownHeading.FindAllStringSubmatch(prose(page), -1), func(m []string) bool {
			return strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-") == anchor
		})
	}
	links := 0
	for page := range strings.FieldsSeq(run(t, toolLimit, "find", dir, "-name", "*.md", "-printf", "%P\n")) {
		for _, m := range markdownLink.FindAllStringSubmatch(prose(page), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			links++
			file, anchor, _ := strings.Cut(m[1], "#")
			target := page
			if file != "" {
				target = path.Join(path.Dir(page), file)
			}
			if _, err := fs.Stat(manual, target); err != nil {
				t.Errorf("%s links to %s, which is not shipped", page, m[1])
			} else if anchor != "" && !hasHeading(target, anchor) {
				t.Errorf("%s links to %s, and there is no such heading", page, m[1])
			}
		}
	}
	if links < 100 {
		t.Errorf("the manual has only %d links", links)
	}
}

// checkRelease checks the archive of a platform, and its package if it has one.
func checkRelease(t *testing.T, dist, version, platform string) {
	t.Helper()
	goos, arch, _ := strings.Cut(platform, "_")
	dir, name := t.TempDir(), "muster_"+version+"_"+platform
	run(t, patience, "tar", "-x", "-C", dir, "-f", filepath.Join(dist, name+".tar.gz"))
	run(t, toolLimit, "env", "-C", filepath.Join(dir, name), "ls", "LICENSE", "muster.1", "alerts.yaml", "prometheus.yaml", "dashboard.json", "completions/muster.bash",
		"docs/secure.md", "docs/troubleshoot.md", "deploy/systemd/muster-agent.service", "deploy/systemd/muster-agent.sysusers", "deploy/systemd/worker.service")
	binary := filepath.Join(dir, name, "muster")
	info, err := buildinfo.ReadFile(binary)
	if err != nil {
		t.Fatal(err)
	}
	wantSaid(t, info.String(), "CGO_ENABLED=0", "GOOS="+goos, "GOARCH="+arch)
	run(t, toolLimit, "grep", "-qF", version, binary)
	if goos != "linux" {
		return
	}
	program, err := elf.Open(binary)
	if err != nil {
		t.Fatal(err)
	}
	defer program.Close()
	if program.Section(".interp") != nil {
		t.Errorf("%s is not static", name)
	}
	deb := filepath.Join(dist, "muster_"+debianVersion(version)+"_"+arch+".deb")
	wantSaid(t, run(t, toolLimit, "dpkg-deb", "--field", deb), "Architecture: "+arch+"\n", "Version: "+debianVersion(version)+"\n")
	run(t, patience, "dpkg-deb", "--extract", deb, dir)
	run(t, toolLimit, "cmp", binary, filepath.Join(dir, "usr/bin/muster"))
	checkImage(t, filepath.Join(dist, "muster_"+version+"_image.tar"), arch, binary)
	if arch == runtime.GOARCH {
		wantSaid(t, run(t, toolLimit, binary, "version"), "muster "+version+" (commit ")
	}
}
