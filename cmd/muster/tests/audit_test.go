//go:build integration

package tests

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func TestDaemonLogsWhoRanADeletion(t *testing.T) {
	parallel(t)
	var log locked.Buffer
	cfg, ca := daemonConfig(t), certs.New(t, "ca")
	node, oncall := ca.Issue(t, "node", nil), ca.Issue(t, "oncall", nil)
	cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	cfg.EtcdListenClient, cfg.EtcdListenPeer = "https://"+daemontest.Address(t), "https://"+daemontest.Address(t)
	cfg.Etcd.CACert, cfg.Etcd.Cert, cfg.Etcd.Key = ca.Cert, node.Cert, node.Key
	d := daemontest.Start(t, cfg)
	login := []string{"--etcd-endpoints", d.EtcdEndpoints()[0], "--etcd-cacert", ca.Cert, "--etcd-cert", oncall.Cert, "--etcd-key", oncall.Key}
	lines := 0
	for _, c := range []struct {
		command string
		status  int
		logged  string
	}{
		{"topics create orders", 0, ""},
		{"offsets reset shop --topic orders --to-earliest --store registry", 0, ""},
		{"offsets reset shop --topic orders --to-earliest --store registry --execute", 0, `offsets reset shop --to-earliest=true --topic=orders --store=registry --execute=true"`},
		{"groups rm shop", 0, `"muster groups delete shop"`},
		{"topics delete orders", 0, `"muster topics delete orders"`},
		{"users delete nobody", 1, "error="},
	} {
		if status, _, stderr := call(t, append(strings.Fields(c.command), login...)...); status != c.status {
			t.Fatalf("%s: status %d: %s", c.command, status, stderr)
		}
		if c.logged != "" {
			lines++
			wait.For(t, func() string {
				return unless(log.HasLine("msg=audit", "principal=oncall", connect.Operator(), c.logged), c.logged, &log)
			})
		}
	}
	if strings.Count(log.String(), "principal=oncall") != lines {
		t.Errorf("a command that changes nothing is logged:\n%s", &log)
	}
}

func TestEveryDeletingCommandIsAudited(t *testing.T) {
	found := 0
	for _, menu := range app.Root().Commands {
		for _, c := range menu.Commands {
			if slices.Contains(connect.AuditedCommands, menu.Name+" "+c.Name) {
				found++
			} else if slices.Contains([]string{"delete", "remove", "reset"}, c.Name) {
				t.Errorf("%s is not audited", cmdline.FullName(c))
			}
		}
	}
	if found != len(connect.AuditedCommands) {
		t.Errorf("only %d of the audited commands exist", found)
	}
}
