// Package rig has what the modules conformance, deploy and bench need to run real programs.
// It is a module without dependencies, so that they can share it without depending on the product.
package rig

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// DisableResultCache keeps go test from storing the result of this run. TestMain calls it before m.Run.
//
// The cache sees neither what a child process reads nor any file outside the module. So a test that
// builds the product in a child process would print "ok (cached)" after the product has been broken.
// The go command stores a result only together with the log of what the test has read, and this
// function turns that log off.
func DisableResultCache() {
	flag.Parse() // m.Run would otherwise parse the flags, and turn the log on again
	if err := flag.Set("test.testlogfile", ""); err != nil {
		panic("rig: turn off the test log: " + err.Error())
	}
}

// Soaking reports whether this is the full run. It mirrors the product's internal/testkit/soak.
func Soaking() bool { return os.Getenv("SOAK") == "1" }

// SoakOnly skips the test in the short run. The reason says what makes it slow.
func SoakOnly(t testing.TB, reason string) {
	t.Helper()
	if !Soaking() {
		t.Skipf("runs in make soak (SOAK=1): %s", reason)
	}
}

// debianPackages has the package of each program whose package has another name.
var debianPackages = map[string]string{
	"/lib/systemd/systemd":   "systemd",
	"/usr/bin/python3":       "python3",
	"/usr/sbin/kadmin.local": "krb5-admin-server",
	"/usr/sbin/krb5kdc":      "krb5-kdc",
	"etcdctl":                "etcd-client",
	"ip":                     "iproute2",
	"java":                   "default-jdk-headless",
	"javac":                  "default-jdk-headless",
	"keytool":                "default-jdk-headless",
	"kinit":                  "krb5-user",
	"mvn":                    "maven",
	"node":                   "nodejs",
	"nsenter":                "util-linux",
	"systemd-analyze":        "systemd",
	"systemd-sysusers":       "systemd",
	"unshare":                "util-linux",
}

// FindProgram returns an error that says how to install a program, unless it is installed.
func FindProgram(program string) error {
	if _, err := exec.LookPath(program); err != nil {
		return fmt.Errorf("%s is not installed: apt-get install %s", program, cmp.Or(debianPackages[program], program))
	}
	return nil
}

// Need ends the test as Missing does, unless all the programs are installed.
func Need(t testing.TB, programs ...string) {
	t.Helper()
	for _, program := range programs {
		if err := FindProgram(program); err != nil {
			Missing(t, err.Error())
		}
	}
}

// Missing skips a test that lacks something. In CI the test fails instead, because a check that
// nobody runs protects nobody.
func Missing(t testing.TB, text string) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatal(text)
	}
	t.Skip(text)
}

// Until polls a condition. It fails the test if the condition does not come true within the limit,
// or if one of the needed processes ends first. P is a type that embeds *Process.
func Until[P interface{ Alive() error }](t testing.TB, limit time.Duration, what string, is func() bool, needed ...P) {
	t.Helper()
	for end := time.Now().Add(limit); !is(); time.Sleep(10 * time.Millisecond) {
		for _, p := range needed {
			if err := p.Alive(); err != nil {
				t.Fatalf("wait until %s: %v", what, err)
			}
		}
		if time.Now().After(end) {
			t.Fatalf("not within %s: %s", limit, what)
		}
	}
}

// CheckLog fails the test if a log reports a data race, or a panic that its process has survived.
func CheckLog(t testing.TB, name, log string) {
	t.Helper()
	if i := strings.Index(log, "DATA RACE"); i >= 0 {
		t.Errorf("data race in %s:\n%.6100s", name, log[max(i-100, 0):])
	}
	if i := strings.Index(log, "a monitoring component panicked and restarts"); i >= 0 {
		t.Errorf("%s: %.6000s", name, log[i:])
	}
}
