//go:build integration

package tests

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/login"
	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

func textFile(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// connectTo returns a Cluster that has tried to connect, and that runs if it has succeeded.
func connectTo(t *testing.T, seeds []string, credentials login.Kafka) (*upstream.Cluster, error) {
	t.Helper()
	dialer, err := credentials.Dialer(false)
	if err != nil {
		return nil, err
	}
	c := upstream.New(upstream.Options{Seeds: seeds, Dialer: dialer, Metrics: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler)})
	t.Cleanup(c.Close)
	if err := c.Connect(t.Context()); err != nil {
		return nil, err
	}
	done := make(chan struct{})
	go func() { defer close(done); c.Run(t.Context()) }()
	t.Cleanup(func() { <-done })
	return c, nil
}

func TestConnectNamesTheCause(t *testing.T) {
	t.Parallel()
	server, own, stranger := certs.New(t, "kafka"), certs.New(t, "muster"), certs.New(t, "stranger")
	password := textFile(t, "\ufeffsecret\r\n")
	sasl := func(mechanism string) []kfake.Opt {
		return []kfake.Opt{kfake.EnableSASL(), kfake.Superuser(mechanism, "u", "secret"), kfake.TLS(server.Server())}
	}
	user := func(mechanism string) login.Kafka {
		return login.Kafka{CACert: server.Cert, SASL: mechanism, User: "u", PasswordFile: password}
	}
	mutual := []kfake.Opt{kfake.TLS(server.Server(own))}
	for name, c := range map[string]struct {
		kafka       []kfake.Opt
		credentials login.Kafka
		want        string
	}{
		"PLAIN":               {sasl("PLAIN"), user("plain"), ""},
		"SCRAM-SHA-256":       {sasl("SCRAM-SHA-256"), user("SCRAM-SHA-256"), ""},
		"SCRAM-SHA-512":       {sasl("SCRAM-SHA-512"), user("scram-sha-512"), ""},
		"client certificate":  {mutual, login.Kafka{CACert: server.Cert, Cert: own.Cert, Key: own.Key}, ""},
		"Kafka 2.8":           {[]kfake.Opt{kfake.MaxVersions(kversion.V2_8_0())}, login.Kafka{}, ""},
		"Kafka 2.7":           {[]kfake.Opt{kfake.MaxVersions(kversion.V2_7_0())}, login.Kafka{}, "needs Kafka 2.8 or later"},
		"no SASL":             {sasl("PLAIN"), login.Kafka{CACert: server.Cert}, "--kafka-sasl"},
		"no TLS":              {sasl("PLAIN"), login.Kafka{}, "--kafka-tls"},
		"other authority":     {sasl("PLAIN"), login.Kafka{CACert: stranger.Cert}, "check --kafka-cacert"},
		"other certificate":   {mutual, login.Kafka{CACert: server.Cert, Cert: stranger.Cert, Key: stranger.Key}, "--kafka-cert"},
		"key of another":      {mutual, login.Kafka{Cert: own.Cert, Key: stranger.Key}, "does not match"},
		"no key":              {mutual, login.Kafka{Cert: own.Cert}, "set both"},
		"Java's store":        {mutual, login.Kafka{CACert: textFile(t, "\xfe\xed\xfe\xed")}, "not a PEM file"},
		"unknown mechanism":   {nil, user("ntlm"), "want plain, scram-sha-256"},
		"user without SASL":   {nil, login.Kafka{User: "u"}, "set all three"},
		"empty password file": {nil, login.Kafka{SASL: "plain", User: "u", PasswordFile: textFile(t, "\n")}, "is empty"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := connectTo(t, upstreamtest.Kafka(t, append(c.kafka, kfake.NumBrokers(1))...).ListenAddrs(), c.credentials)
			if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

func TestWrongLoginFilesStopNothing(t *testing.T) {
	t.Parallel()
	server, own, password := certs.New(t, "kafka"), certs.New(t, "muster"), textFile(t, "secret")
	kafka := upstreamtest.Kafka(t, kfake.NumBrokers(1), kfake.EnableSASL(), kfake.Superuser("PLAIN", "u", "secret"), kfake.TLS(server.Server(own)))
	cfg := upstreamtest.Config(t, kafka)
	cfg.KafkaCredentials = broker.KafkaCredentials{CACert: server.Cert, Cert: own.Cert, Key: own.Key, SASL: "plain", User: "u", PasswordFile: password}
	d := upstreamtest.Start(t, cfg)
	dialer, err := login.Kafka(cfg.KafkaCredentials).Dialer(false)
	if err := errors.Join(err, os.Truncate(own.Key, 0), os.Truncate(password, 0)); err != nil {
		t.Fatal(err)
	}
	c, err := groupapi.Open(dialer, kafka.ListenAddrs()...)
	if err == nil {
		defer c.Close()
		_, err = c.Groups(t.Context())
	}
	if err != nil {
		t.Fatalf("a new connection fails: %v", err)
	}
	wait.For(t, func() string {
		brokers, _, errList := registry.LiveBrokers(t.Context(), d.Registry(), "")
		r, err := checkup.AskOnce(t.Context(), d.Dialer(), cfg.ID, brokers[cfg.ID])
		if strings.Contains(r.UnusableFiles, "--kafka-key") && strings.Contains(r.UnusableFiles, "--kafka-password-file") {
			return ""
		}
		return fmt.Sprintf("the daemon reports %q: %v", r.UnusableFiles, errors.Join(errList, err))
	})
}

func TestPlainPasswordStaysOnLoopback(t *testing.T) {
	credentials := login.Kafka{SASL: "plain", User: "u", PasswordFile: textFile(t, "secret")}
	for _, insecure := range []bool{false, true} {
		dialer, err := credentials.Dialer(insecure)
		if err != nil {
			t.Fatal(err)
		}
		dialer.Dial = func(context.Context, string) (net.Conn, error) { // a pipe has no loopback address
			conn, _ := net.Pipe()
			return conn, nil
		}
		if _, err := dialer.DialContext(t.Context(), "tcp", "kafka:9092"); errors.Is(err, client.ErrRefused) == insecure {
			t.Errorf("with insecure=%v: %v", insecure, err)
		}
	}
}

func TestWrongAdvertisedAddress(t *testing.T) {
	t.Parallel()
	kafka, nobody := upstreamtest.Kafka(t, kfake.NumBrokers(1)), netip.MustParseAddrPort(daemontest.Address(t))
	kafka.ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
		resp := req.ResponseKind().(*kmsg.MetadataResponse)
		resp.ClusterID, resp.Brokers = new("blue"), []kmsg.MetadataResponseBroker{{Host: nobody.Addr().String(), Port: int32(nobody.Port())}}
		return resp, nil, true
	})
	_, err := connectTo(t, kafka.ListenAddrs(), login.Kafka{})
	if err == nil || !strings.Contains(err.Error(), nobody.String()) || !strings.Contains(err.Error(), "advertised.listeners") {
		t.Errorf("got %v", err)
	}
}

func TestAnotherClusterAtTheSameAddress(t *testing.T) {
	t.Parallel()
	address := daemontest.Address(t)
	port := int(netip.MustParseAddrPort(address).Port())
	blue := upstreamtest.Kafka(t, kfake.Ports(port), kfake.ClusterID("blue"), kfake.SeedTopics(1, "orders"))
	c, err := connectTo(t, []string{address}, login.Kafka{})
	if err != nil {
		t.Fatal(err)
	}
	route, err := c.Routes().Route("orders", uuid.Nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	blue.Close()
	green := upstreamtest.Kafka(t, kfake.Ports(port), kfake.ClusterID("green"))
	green.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
		t.Error("the other cluster got a Produce request")
		return nil, nil, false
	})
	member := c.NewClient()
	defer member.Close()
	lane := c.NewProducer()
	defer lane.Close()
	_, sendErr := member.Send(t.Context(), route.Leader, kmsg.NewPtrProduceRequest())
	_, produceErr := lane.Produce(t.Context(), route.Leader, &kmsg.ProduceRequest{Acks: -1})
	for _, err := range []error{sendErr, produceErr} {
		if !errors.Is(err, upstream.ErrNotSent) || !strings.Contains(err.Error(), `"green"`) {
			t.Errorf("got %v", err)
		}
	}
	if err := c.Refresh(t.Context()); err == nil || c.Routes().Topics["orders"] == nil {
		t.Errorf("Refresh: %v, with topics %v", err, c.Routes().Topics)
	}
}

func TestLostResponseMayHaveBeenSent(t *testing.T) {
	t.Parallel()
	kafka := upstreamtest.Kafka(t, kfake.NumBrokers(1))
	c, err := connectTo(t, kafka.ListenAddrs(), login.Kafka{})
	if err != nil {
		t.Fatal(err)
	}
	kafka.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
		kafka.KeepControl()
		return nil, errors.New("close"), true
	})
	member := c.NewClient()
	defer member.Close()
	lane := c.NewProducer()
	defer lane.Close()
	_, sendErr := member.Send(t.Context(), 0, kmsg.NewPtrProduceRequest())
	_, produceErr := lane.Produce(t.Context(), 0, &kmsg.ProduceRequest{Acks: -1})
	for _, err := range []error{sendErr, produceErr} {
		if err == nil || errors.Is(err, upstream.ErrNotSent) {
			t.Errorf("got %v", err)
		}
	}
}

func TestOnlyKafkaSaysThatATopicIsUnknown(t *testing.T) {
	t.Parallel()
	kafka := upstreamtest.Kafka(t, kfake.SeedTopics(1, "orders"))
	c, err := connectTo(t, kafka.ListenAddrs(), login.Kafka{})
	if err != nil {
		t.Fatal(err)
	}
	id := c.Routes().Topics["orders"].ID
	want := func(topic string, want error) {
		t.Helper()
		if err := c.Refresh(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Routes().Route(topic, id, 0); err != want {
			t.Errorf("route of %s: %v, want %v", topic, err, want)
		}
	}
	want("orders", nil)
	want("never-asked", kerr.LeaderNotAvailable)
	if err := kafka.DeleteTopic("orders"); err != nil {
		t.Fatal(err)
	}
	if err := c.Refresh(t.Context(), "orders"); err != nil || c.Routes().Topics["orders"].Err != kerr.UnknownTopicOrPartition {
		t.Errorf("Refresh: %v, with %+v", err, c.Routes().Topics["orders"])
	}
	if err := kafka.CreateTopic("orders", 1, nil); err != nil {
		t.Fatal(err)
	}
	want("orders", kerr.UnknownTopicID)
}

func TestStartWithoutKafka(t *testing.T) {
	t.Parallel()
	address := daemontest.Address(t)
	port := int(netip.MustParseAddrPort(address).Port())
	first := upstreamtest.Kafka(t, kfake.Ports(port), kfake.ClusterID("blue"))
	cfg, fresh := upstreamtest.Config(t, first), upstreamtest.Config(t, first)
	upstreamtest.Start(t, cfg).Stop()
	first.Close()

	if _, err := broker.Start(t.Context(), fresh); err == nil || !strings.Contains(err.Error(), "does not answer") {
		t.Errorf("a new daemon: %v", err)
	}
	d := upstreamtest.Start(t, cfg)
	if ready, checks := d.Ready(); ready || !strings.Contains(monitor.Summary(checks), address) {
		t.Errorf("a daemon that has run before: ready %v, checks %v", ready, checks)
	}
	upstreamtest.Kafka(t, kfake.Ports(port), kfake.ClusterID("blue"))
	wait.For(t, func() string {
		if ready, checks := d.Ready(); !ready {
			return fmt.Sprintf("not ready after Kafka's return: %v", checks)
		}
		return ""
	})
}
