//go:build integration

package tests

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestBackupFiles(t *testing.T) {
	plant(t, live.store, "/backup-from/cluster/id", "grün", 0)
	file := filepath.Join(t.TempDir(), "backup")
	tool := func(want int, root string, args ...string) string {
		t.Helper()
		status, stdout, stderr := ask(t, "", append(append([]string{"registry"}, args...), "--registry-root", root)...)
		if status != want || want == 0 && stderr != "" {
			t.Errorf("%v in %s: status %d, stderr %q", args, root, status, stderr)
		}
		return stdout
	}
	tool(0, "/backup-from", "backup", "--file", file+"-flag")
	tool(0, "/backup-flag", "restore", "--wait", "0", "--file", file+"-flag")
	tool(2, "/backup-from", "backup", "--file", file+"-flag", file)
	tool(2, "/backup-flag", "restore")
	t.Setenv("MUSTER_FILE", file+"-env") // an argument overrides it
	tool(0, "/backup-from", "backup", file)
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the backup: %v, %v", info, err)
	}
	for form, text := range asEditorsSave(tool(0, "/backup-from", "backup", "--file", "-")) {
		write(t, file, text)
		tool(0, "/backup-"+form, "restore", "--wait", "0", file)
		if got := tool(0, "/backup-"+form, "get", "/cluster/id"); strings.TrimSpace(got) != "grün" {
			t.Errorf("%s: restored %q", form, got)
		}
	}
}
