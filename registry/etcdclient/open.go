package etcdclient

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/pemfile"
)

// Options say how to reach an etcd cluster.
type Options struct {
	Endpoints []string // such as http://127.0.0.1:2379; the cluster's other members are learned
	User      string
	Password  string
	CACert    string // PEM files; with any of them TLS is used; they may be replaced at any time
	Cert      string
	Key       string
	// DialTimeout bounds Open. Zero waits a minute for an etcd that is slow or has no quorum, as it may be while
	// a large fleet starts, and gives up after 5 s on one that fails in another way, such as by refusing
	// the connection. With any other value, an endpoint that fails is given up after half of it.
	// With zero or more than 10 s, Open tries the endpoints one after another instead of all at once,
	// and a ping may take a third of the time, up to 20 s.
	DialTimeout time.Duration
	// Logger gets the Store's log; nil sends warnings and errors to slog.Default(). No call waits for its handler.
	Logger *slog.Logger
	// FailFast gives up on an endpoint that refuses connections after about a second,
	// which is enough for a daemon started at the same time, and at once on a Kafka or
	// HTTP port, or if the TLS settings do not fit. It suits interactive tools.
	FailFast bool
	// Patient makes Open wait until its context ends, for an etcd that takes connections but is slow or has no
	// quorum. A supervisor would only start the program again, which asks the slow etcd more. DialTimeout then
	// bounds only the other failures.
	Patient bool
	// Waiting, if set, gets the cause whenever Open goes on waiting, and nil when the wait is over. A program that
	// shows the cause can reveal a mistyped host, so Open then also waits for a name that DNS does not resolve.
	Waiting func(cause error)
	// Profile is a file from muster profiles create or muster cluster init. It provides the endpoints,
	// the user and the TLS files that are not set above.
	Profile string
	// Addresses has, for some endpoints, the host and port to dial in place of their own. The
	// certificate must still be valid for the endpoint's host.
	Addresses map[string]string
	// PasswordFile has the password if Password is empty. It is read again whenever etcd refuses the
	// password, so a rotation needs no restart. Replace the file first, and no call fails.
	PasswordFile string

	password *password // set by Open if there is a User
}

// BriefDialTimeout is the longest DialTimeout of a program that is no member of a fleet, such as a daemon or a tool.
const BriefDialTimeout = 10 * time.Second

const (
	// patientTimeout replaces a DialTimeout of zero, and any DialTimeout for each attempt of a command that waits for a slow etcd.
	patientTimeout = time.Minute
	// slowNotice is the time after which such a command says so.
	slowNotice = 3 * time.Second
)

// inFleet reports whether the options are those of a member that may start among many others.
func (o *Options) inFleet() bool { return o.DialTimeout > BriefDialTimeout }

func (o *Options) tellWait(cause error) {
	if o.Waiting != nil {
		o.Waiting(cause)
	}
}

// Open connects to an etcd cluster and checks that it is fit to carry a registry. It
// uses the endpoint that first says it can serve; the
// cluster's other members are learned from it, for when it cannot any more. An endpoint
// may stand for several members, as the address of a load balancer does.
func Open(ctx context.Context, o Options) (*Store, error) {
	if err := o.applyProfile(); err != nil {
		return nil, fmt.Errorf("read the profile: %w", err)
	}
	if len(o.Endpoints) == 0 {
		return nil, errors.New("no etcd endpoint: set --etcd-endpoints")
	}
	var flushLog func()
	o.Logger, flushLog = logqueue.Unblocked(o.Logger)
	var err error
	if o.password, err = newPassword(o); err != nil {
		return nil, err
	}
	secrets, err := clientTLS(o)
	if err != nil {
		return nil, err
	}
	o.Endpoints = spelled(o.Endpoints, secrets != nil)
	o.Addresses = spelledAddresses(o.Addresses, secrets != nil)
	s := &Store{options: o, renewer: newRenewer(), callLimit: callLimit, flushLog: flushLog}
	s.secrets.Store(secrets)
	dial := func(ctx context.Context, endpoint string, l *login) (*conn, error) {
		return o.dial(ctx, endpoint, s.secrets.Load(), l)
	}
	find := o.first
	switch {
	case o.Patient:
		find = o.awaitFirst
	case o.DialTimeout == 0:
		find = o.awaitFirstForAMinute
	}
	c, first, err := find(ctx, secrets)
	if err != nil {
		flushLog()
		return nil, err
	}
	s.options.DialTimeout = cmp.Or(s.options.DialTimeout, o.DialTimeout)
	o.tellWait(nil)
	if o.password != nil {
		o.password.logTo(o.Logger)
	}
	s.conns = newConns(o, dial, c, first)
	s.conns.work.Go(s.followLeader)
	if secrets != nil {
		s.conns.work.Go(s.followFiles)
	}
	return s, nil
}

// spelled writes endpoints with their scheme, by which it is decided whom the password
// may be sent to. The client takes one without as it has TLS or not.
func spelled(endpoints []string, secure bool) []string {
	var list []string
	for _, e := range endpoints {
		scheme, rest, ok := strings.Cut(e, "://")
		switch {
		case ok:
			e = strings.ToLower(scheme) + "://" + strings.TrimRight(rest, "/")
		case strings.HasPrefix(e, "unix"):
		case secure:
			e = "https://" + e
		default:
			e = "http://" + e
		}
		list = append(list, e)
	}
	return list
}

// spelledAddresses returns a copy of Options.Addresses whose endpoints are spelled.
func spelledAddresses(addresses map[string]string, secure bool) map[string]string {
	byEndpoint := map[string]string{}
	for endpoint, address := range addresses {
		byEndpoint[spelled([]string{endpoint}, secure)[0]] = address
	}
	return byEndpoint
}

func clientTLS(o Options) (*tls.Config, error) {
	if o.CACert == "" && o.Cert == "" && o.Key == "" {
		return nil, nil
	}
	secrets := &tls.Config{MinVersion: tls.VersionTLS12}
	var err error
	if o.CACert != "" {
		if secrets.RootCAs, _, err = pemfile.Authorities("--etcd-cacert", o.CACert); err != nil {
			return nil, err
		}
	}
	switch {
	case o.Cert == "" && o.Key == "":
		return secrets, nil
	case o.Cert == "" || o.Key == "":
		return nil, errors.New("--etcd-cert and --etcd-key go together: set both or neither")
	}
	pair, err := pemfile.Pair("--etcd", o.Cert, o.Key)
	if err != nil {
		return nil, err
	}
	secrets.Certificates = []tls.Certificate{*pair}
	// A server that does not know the CA is to see the certificate too, so that it says what is wrong.
	secrets.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return pair, nil }
	return secrets, nil
}

// dial prepares a connection to one member, and shares l if that is not nil. With a user
// it takes a token, which shows that the member is there; without, it returns at once.
func (o *Options) dial(ctx context.Context, endpoint string, secrets *tls.Config, l *login) (*conn, error) {
	c, err := o.prepare(endpoint, secrets, l)
	if err != nil || c.login == nil {
		return c, err
	}
	if err := c.logIn(ctx); err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}

func (c *conn) logIn(ctx context.Context) error {
	_, err := c.login.checkedToken(ctx, c.client.ActiveConnection())
	return clientv3.ContextError(ctx, err)
}

// prepare is dial without the login.
func (o *Options) prepare(endpoint string, secrets *tls.Config, l *login) (*conn, error) {
	if l == nil && o.password != nil {
		l = &login{password: o.password}
	}
	c := &conn{endpoint: endpoint, address: o.Addresses[endpoint], login: l, secrets: secrets}
	c.reached, c.reach = context.WithCancel(context.Background())
	dialOptions, pingTimeout := c.networkOptions(o.DialTimeout)
	c.ctx, c.leave = context.WithCancel(context.Background())
	client, err := clientv3.New(clientv3.Config{
		Context:              c.ctx,
		Endpoints:            []string{endpoint},
		TLS:                  secrets,
		DialKeepAliveTime:    keepAliveTime,
		DialKeepAliveTimeout: pingTimeout,
		Logger:               zap.NewNop(),
		BackoffWaitBetween:   50 * time.Millisecond,
		DialOptions:          append(slices.Concat(dialOptions, l.dialOptions()), grpc.WithChainStreamInterceptor(watchProgress)),
	})
	if err != nil {
		c.leave()
		return nil, err
	}
	c.calls, c.endCalls = context.WithCancel(context.Background())
	c.newTerm()
	c.client, c.leases = client, clientv3.RetryLeaseClient(client)
	return c, nil
}

// probeAt returns what a probe needs to dial address in place of the endpoint's own, unless that is empty.
func probeAt(endpoint, address string, secrets *tls.Config) (string, *tls.Config) {
	u, err := url.Parse(endpoint)
	if address == "" || err != nil {
		return endpoint, secrets
	}
	if secrets != nil {
		secrets = secrets.Clone()
		secrets.ServerName = u.Hostname()
	}
	return u.Scheme + "://" + address, secrets
}
