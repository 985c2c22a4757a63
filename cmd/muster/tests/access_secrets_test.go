package tests

import (
	"bufio"
	"context"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
)

// secure gives the root a cluster key, a user with a password, and an ACL.
func (r *accessRoot) secure() {
	r.t.Helper()
	if _, err := access.WriteKey(r.t.Context(), r.store, r.root); err != nil {
		r.t.Fatal(err)
	}
	r.stdin = "pencil"
	r.expect(0, "users create alice --password-file -")
	r.expect(0, "acls create --user alice --operation read -t orders")
}

func (r *accessRoot) value(path string) string {
	r.t.Helper()
	kv, _, err := registry.GetKey(r.t.Context(), r.store, r.root.Key(path))
	if err != nil || kv == nil {
		r.t.Fatalf("no key %s: %v", path, err)
	}
	return string(kv.Value)
}

// watch returns what registry watch prints of the change.
func (r *accessRoot) watch(change func(), args ...string) string {
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Minute)
	defer cancel()
	var out strings.Builder
	notices, stderr := io.Pipe()
	go func() {
		defer stderr.Close()
		app.Run(ctx, append([]string{"muster", "registry", "watch", "--registry-root", string(r.root), "--etcd-endpoints", live.daemon.EtcdEndpoints()[0]}, args...), nil, &out, stderr)
	}()
	for lines := bufio.NewScanner(notices); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), "watching") {
			change()
		}
	}
	return out.String()
}

func TestAccessSecretsAreNotPrinted(t *testing.T) {
	parallel(t)
	outer, r := newAccessRoot(t), newAccessRoot(t)
	r.root = outer.root + "/inner"
	r.secure()
	const at = "/coordination/access/"
	key, user := r.value(at+"key"), r.value(at+"users/alice")
	secrets := regexp.MustCompile(`"([\w+/=]{12})[\w+/=]{20,}"`).FindAllStringSubmatch(key+user, -1)
	if len(secrets) != 7 {
		t.Fatalf("found %d secrets, want the seed and two times three", len(secrets))
	}
	records := map[string]string{
		"key": key, "key.old": key, "acls/misplaced": key, "users/alice": user, "users/cut": user[:len(user)-5],
		"users/newer": strings.Replace(user, `"version":1`, `"version":2`, 1), "users/other": strings.Replace(user, "credentials", "tokens", 1),
	}
	putAll := func() {
		for path, value := range records {
			r.put(at+path, value)
		}
	}
	var printed string
	for _, format := range []string{"table", "json"} {
		for _, out := range []string{
			r.watch(putAll, "/coordination", "--count", "7", "-o", format), outer.watch(putAll, "--count", "7", "-o", format),
			r.expect(0, "registry tree /coordination -o "+format, "User:alice", "SCRAM-SHA-512"), outer.expect(0, "registry tree -o "+format),
		} {
			says(t, out, "(hidden)", "unreadable")
			printed += out
		}
		for path := range records {
			printed += r.expect(0, "registry get "+at+path+" -o "+format)
		}
		printed += r.expect(0, "users list -o "+format) + r.expect(0, "users describe alice -o "+format)
	}
	for _, secret := range secrets {
		if strings.Contains(printed, secret[1]) {
			t.Fatalf("%s is in\n%s", secret[1], printed)
		}
	}
}

func TestAccessBackup(t *testing.T) {
	parallel(t)
	outer, r, to := newAccessRoot(t), newAccessRoot(t), newAccessRoot(t)
	r.root = outer.root + "/inner"
	r.secure()
	r.expect(0, "topics create access --no-log")
	r.expect(0, "topics delete access")
	r.expect(1, "registry delete /coordination/access --execute", "Muster's own")
	outer.expect(0, "registry backup", "users/alice", "!access/key")
	to.stdin = r.expect(0, "registry backup", "!access/key")

	to.expect(1, "registry rotate-key", "no cluster key")
	to.put("/coordination/access/key", r.value("/coordination/access/key"))
	to.expect(0, "registry rotate-key", "replaced the cluster key")
	key := to.table().Key()
	to.expect(0, "registry restore --wait 0 -")
	to.expect(0, "acls check --user alice --operation read -t orders")
	if !to.hasPassword("alice", "pencil") || !key.Equal(to.table().Key()) || key.Equal(r.table().Key()) {
		t.Error("want the backup's password, and the rotated key")
	}

	file, err := os.Create(t.TempDir() + "/backup")
	if err != nil || file.Chmod(0o644) != nil {
		t.Fatal("no file for the backup:", err)
	}
	defer file.Close()
	var stderr strings.Builder
	app.Run(t.Context(), []string{"muster", "registry", "backup", "--registry-root", string(r.root), "--etcd-endpoints", live.daemon.EtcdEndpoints()[0]}, nil, file, &stderr)
	if info, err := file.Stat(); err != nil || info.Mode() != 0o600 || info.Size() == 0 || strings.Contains(stderr.String(), "everybody") {
		t.Errorf("want a backup of mode 0600 in the shell's file: %+v, %v, %q", info, err, stderr.String())
	}
	if err := file.Chmod(0o644); err != nil {
		t.Fatal(err)
	}
	r.expect(0, "registry backup "+file.Name(), "!chmod")
	if info, err := os.Stat(file.Name()); err != nil || info.Mode() != 0o600 {
		t.Errorf("want mode 0600: %+v, %v", info, err)
	}
}
