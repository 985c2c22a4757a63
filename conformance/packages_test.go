package conformance

import (
	"os/exec"
	"path/filepath"
)

// pythonWith installs the packages of a requirements file below peers, and returns the
// command line of a Python that sees no others.
func (o *outside) pythonWith(file ...string) []string {
	o.t.Helper()
	pip, err := exec.CommandContext(o.t.Context(), "python3", "-m", "pip", "--version").Output()
	if err != nil {
		missing(o.t, "pip is not installed: apt-get install python3-pip")
	}
	requirements := o.source(file...)
	dir := cached(o.t, "python", []string{requirements, string(pip)}, func(part string) {
		download(o.t, part, "python3", "-m", "pip", "install", "-q", "--target", part, "-r", requirements)
	})
	return []string{"env", "PYTHONPATH=" + dir, "python3", "-S"}
}

// nodeMember installs the npm packages of peers/members, and returns the command line of
// a program there.
func (o *outside) nodeMember(program string) []string {
	o.t.Helper()
	need(o.t, "node", "npm")
	manifest, lock := o.source("members", "package.json"), o.source("members", "package-lock.json")
	dir := cached(o.t, "node-members", []string{manifest, lock}, func(part string) { o.installNode(part, manifest, lock) })
	return []string{"env", "NODE_PATH=" + filepath.Join(dir, "node_modules"), "node", o.source("members", program)}
}
