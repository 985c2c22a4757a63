//go:build integration

package tests

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
)

// A group's offset goes to a Kafka that requires a login, and comes back. A login that lacks
// something gets an error that names the flag, and writes nothing.
func TestOffsetsThroughSecuredKafka(t *testing.T) {
	takeLive(t)
	server, user, stranger := certs.New(t, "kafka"), certs.New(t, "user"), certs.New(t, "stranger")
	password, wrong := filepath.Join(t.TempDir(), "password"), filepath.Join(t.TempDir(), "wrong")
	write(t, password, "secret\n")
	write(t, wrong, "guess\n")
	trust := []string{"--kafka-cacert", server.Cert}
	sasl := func(mechanism, file string) []string {
		return []string{"--kafka-sasl", mechanism, "--kafka-user", "ops", "--kafka-password-file", file}
	}
	withUser := func(mechanism string, more ...kfake.Opt) []kfake.Opt {
		return append(more, kfake.EnableSASL(), kfake.Superuser(mechanism, "ops", "secret"))
	}
	const topic = "secured"
	must(t, "", "topics", "create", topic)
	defer must(t, "", "topics", "delete", topic)
	for name, test := range map[string]struct {
		kafka   []kfake.Opt
		login   []string
		refused map[string][]string // logins by what their error says
	}{
		"tls": {[]kfake.Opt{kfake.TLS(server.Server())}, trust,
			map[string][]string{"--kafka-tls": nil, "check --kafka-cacert": {"--kafka-cacert", stranger.Cert}}},
		"certificate": {[]kfake.Opt{kfake.TLS(server.Server(user))}, append([]string{"--kafka-cert", user.Cert, "--kafka-key", user.Key}, trust...),
			map[string][]string{"--kafka-cert": trust}},
		"plain": {withUser("PLAIN"), sasl("plain", password),
			map[string][]string{"--kafka-sasl": nil, "--kafka-password-file": sasl("plain", wrong)}},
		"scram-256": {withUser("SCRAM-SHA-256"), sasl("scram-sha-256", password), nil},
		"scram-512": {withUser("SCRAM-SHA-512", kfake.TLS(server.Server())), append(sasl("scram-sha-512", password), trust...),
			map[string][]string{"--kafka-password-file": append(sasl("scram-sha-512", wrong), trust...)}},
	} {
		t.Run(name, func(t *testing.T) {
			group := "secured-" + name
			kafka := upstreamtest.Kafka(t, append(test.kafka, kfake.NumBrokers(1), kfake.SeedTopics(1, topic))...)
			common := []string{"--group", group, "--kafka", strings.Join(kafka.ListenAddrs(), ","), "--out-of-range", "keep"}
			committed(t, "registry", group+" secured 0 7")
			for text, login := range test.refused {
				status, _, stderr := ask(t, "", slices.Concat([]string{"offsets", "export"}, common, login)...)
				if status != 1 || !strings.Contains(stderr, text) || kafka.GroupInfo(group) != nil {
					t.Errorf("login %v: status %d, want 1 with %q and no group in Kafka: %s", login, status, text, stderr)
				}
			}
			// Unlike Kafka, the fake refuses to fetch the offsets of a group that it does not have.
			kafka.ControlKey(kmsg.OffsetFetch.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
				res := req.ResponseKind().(*kmsg.OffsetFetchResponse)
				res.Groups = []kmsg.OffsetFetchResponseGroup{{Group: group}}
				return res, nil, true
			})
			must(t, "", slices.Concat([]string{"offsets", "export"}, common, test.login)...)
			must(t, "", "offsets", "delete", group)
			must(t, "", slices.Concat([]string{"offsets", "import", "--store", "registry"}, common, test.login)...)
			says(t, must(t, "", "offsets", "export", group, "--format", "kafka-0.8.2"), "/secured/0:7\n")
		})
	}
	if status, _, stderr := ask(t, "", "offsets", "import", "--kafka", live.daemon.Address(), "--kafka-user", "ops"); status != 2 {
		t.Errorf("a user without a password: status %d, want 2: %s", status, stderr)
	}
}
