//go:build integration

package tests

import (
	"context"
	"log/slog"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func TestChangingRightsNeedsTheRightInEveryMode(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"log", "off", ""} {
		t.Run("acls="+mode, func(t *testing.T) {
			t.Parallel()
			var log locked.Buffer
			cfg := config(t)
			cfg.ACLs, cfg.ListenAllow, cfg.Logger = mode, []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}, slog.New(slog.NewTextHandler(&log, nil))
			d := daemontest.Start(t, cfg)
			editor, stranger := accessEditor(t, d), dial(t, d)
			want := func(code int16) {
				t.Helper()
				set := stranger.ask(&kmsg.AlterUserSCRAMCredentialsRequest{Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{
					{Name: "planted", Mechanism: 1, Iterations: 4096, Salt: []byte("salt"), SaltedPassword: make([]byte, 32)}}})
				codes := map[string]int16{"a password": set.(*kmsg.AlterUserSCRAMCredentialsResponse).Results[0].ErrorCode}
				if mode == "log" { // the other modes serve no request about ACLs
					create := stranger.ask(&kmsg.CreateACLsRequest{Creations: []kmsg.CreateACLsRequestCreation{{ResourceType: kmsg.ACLResourceTypeTopic,
						ResourceName: "*", Principal: access.Anonymous, Host: "*", Operation: kmsg.ACLOperationRead, PermissionType: kmsg.ACLPermissionTypeAllow}}})
					codes["a new ACL"] = create.(*kmsg.CreateACLsResponse).Results[0].ErrorCode
					remove := stranger.ask(&kmsg.DeleteACLsRequest{Filters: []kmsg.DeleteACLsRequestFilter{{ResourceType: kmsg.ACLResourceTypeGroup,
						Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny}}})
					codes["a deletion of ACLs"] = remove.(*kmsg.DeleteACLsResponse).Results[0].ErrorCode
				}
				for change, got := range codes {
					if got != code {
						t.Errorf("%s gets error %d, want %d", change, got, code)
					}
				}
			}
			want(kerr.ClusterAuthorizationFailed.Code)
			must(t, editor.Sync(t.Context()))
			if users, acls := editor.Table.Len(); users+acls > 0 {
				t.Errorf("the stranger has planted %d users and %d ACLs", users, acls)
			}
			if !log.HasLine("request denied", "operation=alter") || log.Contains("would be denied") {
				t.Errorf("the log does not say that the request was denied:\n%s", &log)
			}
			must(t, editor.CreateACLs(t.Context(), []access.ACL{{Principal: access.Anonymous, Host: "*", Operation: access.Alter, Resource: access.Cluster()}}))
			want(0)
		})
	}
}

func TestLoginCoversTheMetrics(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, withHTTP(t, func(c *broker.Config) { c.HTTPLogin = true }))
	editor := access.Editor{Store: d.Registry(), Table: access.NewTable("")}
	for _, name := range []string{"prometheus", "other"} {
		must(t, editor.ChangeUser(t.Context(), name, func(u *access.User, _ bool) (bool, error) { return true, u.SetPassword("secret") }))
	}
	must(t, editor.CreateACLs(t.Context(), []access.ACL{{Principal: "User:prometheus", Host: "*", Operation: access.Describe, Resource: access.Cluster()}}))
	probed(t, "prometheus:secret@"+d.HTTPAddress(), "/metrics", http.StatusOK, "muster_ready")
	for _, login := range []string{"", "prometheus:guess@", "other:secret@"} {
		if status, page := get(t, login+d.HTTPAddress(), "/metrics", ""); status != http.StatusUnauthorized || strings.Contains(page, "muster_") {
			t.Errorf("the login %q gets status %d", login, status)
		}
	}
	probed(t, d.HTTPAddress(), "/healthz", http.StatusOK, "healthy")
	probed(t, d.HTTPAddress(), "/readyz", http.StatusOK, "ready")

	public := daemontest.Start(t, withHTTP(t, func(c *broker.Config) { c.HTTPLogin, c.HTTPPublicMetrics, c.Page = true, true, http.NotFoundHandler() }))
	probed(t, public.HTTPAddress(), "/metrics", http.StatusOK, "muster_ready")
	probed(t, public.HTTPAddress(), "/", http.StatusUnauthorized, "password")
}

func TestDaemonWithoutItsUsersServesTheMetricsOfAlerts(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	var start sync.WaitGroup
	defer start.Wait()
	defer cancel()
	cfg := planMembers(t)[0]
	cfg.HTTP, cfg.HTTPLogin, cfg.Page = daemontest.Address(t), true, http.NotFoundHandler()
	start.Go(func() {
		if d, err := broker.Start(ctx, cfg); err == nil {
			t.Error("the daemon has started without a quorum")
			d.Close()
		}
	})
	for _, login := range []string{"", "prometheus:secret@"} {
		probed(t, login+cfg.HTTP, "/metrics", http.StatusOK, "\nmuster_ready 0\n")
		probed(t, login+cfg.HTTP, "/", http.StatusServiceUnavailable, "the daemon is starting")
	}
}

// The record of enforce vanishes with all other keys too, and that is no operator's decision.
func TestLossOfTheRegistryReleasesNoLaxerDaemon(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.Etcd.Endpoints, cfg.ACLs = []string{etcdtest.Start(t, nil)}, "enforce"
	must(t, daemontest.Start(t, cfg).Close())
	st, err := etcdclient.Open(t.Context(), cfg.Etcd)
	must(t, err)
	defer st.Close()
	cfg.ACLs = "off"
	cfg.Waiting = func(error) {
		_, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{{Kind: registry.OpDelete, Key: "/", Prefix: true}}})
		must(t, err)
	}
	if _, err := daemontest.TryStart(t, cfg); err == nil || !strings.Contains(err.Error(), "if its keys are lost, restore them") {
		t.Errorf("the start ends with %v", err)
	}
}
