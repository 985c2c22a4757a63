//go:build linux

package deploy

import (
	"crypto/x509"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// checkImage has skopeo take one platform from the image of make dist, and compares it with the Containerfile.
func checkImage(t *testing.T, archive, arch, binary string) {
	t.Helper()
	copied, root := t.TempDir(), t.TempDir()
	run(t, patience, "skopeo", "--insecure-policy", "--override-arch", arch, "copy", "oci-archive:"+archive, "dir:"+copied)
	var manifest v1.Manifest
	fields(t, run(t, toolLimit, "cat", filepath.Join(copied, "manifest.json")), &manifest)
	var file v1.ConfigFile
	fields(t, run(t, toolLimit, "cat", filepath.Join(copied, manifest.Config.Digest.Hex)), &file)
	for _, layer := range manifest.Layers {
		run(t, patience, "tar", "-x", "--numeric-owner", "-C", root, "-f", filepath.Join(copied, layer.Digest.Hex))
	}

	im, config := ourImage(t), file.Config
	var env, ports, files []string
	for name, value := range im.env {
		env = append(env, name+"="+value)
	}
	for _, port := range im.ports {
		ports = append(ports, port+"/tcp")
	}
	for _, c := range im.copies {
		files = append(files, c.to+" "+c.owner)
	}
	// The leaves of the tree are the files and the empty directories.
	leaves := run(t, toolLimit, "find", root, "(", "!", "-type", "d", "-o", "-empty", ")", "-printf", `/%P %U:%G\n`)
	sorted := func(list []string) []string { return slices.Sorted(slices.Values(list)) }
	for what, pair := range map[string][2]any{
		"platform":   {file.OS + "/" + file.Architecture, "linux/" + arch},
		"files":      {sorted(strings.Split(strings.TrimSpace(leaves), "\n")), sorted(files)},
		"user":       {config.User, im.user},
		"variables":  {sorted(config.Env), sorted(env)},
		"volumes":    {slices.Sorted(maps.Keys(config.Volumes)), im.volumes},
		"ports":      {slices.Sorted(maps.Keys(config.ExposedPorts)), sorted(ports)},
		"signal":     {config.StopSignal, im.stop},
		"health":     {config.Healthcheck.Test, im.health},
		"its times":  {fmt.Sprint(config.Healthcheck.Interval, config.Healthcheck.Timeout, config.Healthcheck.StartPeriod), im.healthTimes},
		"entrypoint": {config.Entrypoint, im.entrypoint},
		"command":    {config.Cmd, im.cmd},
	} {
		if got, want := fmt.Sprintf("%q", pair[0]), fmt.Sprintf("%q", pair[1]); got != want {
			t.Errorf("the image for %s, %s: got %s, want %s", arch, what, got, want)
		}
	}
	run(t, toolLimit, "cmp", binary, filepath.Join(root, im.entrypoint[0]))
	if bundle, err := os.ReadFile(filepath.Join(root, systemCAs)); err != nil || !x509.NewCertPool().AppendCertsFromPEM(bundle) {
		t.Errorf("the image has no CAs: %v", err)
	}
}
