package login

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"

	"github.com/muster-io/muster/internal/kafka/client"
)

const (
	// tokenLimit bounds a request to a token endpoint.
	tokenLimit = 10 * time.Second
	// assumedLifetime is that of a token that tells none.
	assumedLifetime = 2 * time.Minute
)

// A tokenEndpoint issues tokens for a client's id and secret (RFC 6749, section 4.4).
type tokenEndpoint struct {
	url                     setting
	clientID, secret, scope string
	escape                  bool // the id and the secret in the header, which Java does only on request
	tls                     tlsSettings
}

// oauthMechanism is OAUTHBEARER, with a token from a file or from an endpoint.
type oauthMechanism struct {
	sasl.Mechanism
	file     setting
	endpoint tokenEndpoint
	issued   renewal[string]
}

func newOAuth(s saslSettings, insecure bool, reread func() (saslSettings, error)) (client.Mechanism, error) {
	m := &oauthMechanism{file: s.tokenFile, endpoint: s.endpoint}
	token := func(context.Context) (string, error) { return readToken(m.file) }
	var err error
	if m.file.value != "" {
		_, err = readToken(m.file)
	} else {
		token = m.issued.get
		_, _, err = s.endpoint.open(insecure)
		m.issued.fetch = func() (string, time.Time, error) {
			now, err := reread()
			if err != nil {
				return "", time.Time{}, err
			}
			return now.endpoint.fetch(insecure)
		}
	}
	m.Mechanism = oauth.Oauth(func(ctx context.Context) (oauth.Auth, error) {
		text, err := token(ctx)
		return oauth.Auth{Token: text, Extensions: s.extensions}, err
	})
	return m, err
}

func (m *oauthMechanism) Refused() string {
	if m.file.value == "" {
		m.issued.drop()
		return fmt.Sprintf("the token of client %q; check %s, the scope, and the audience that the brokers expect", m.endpoint.clientID, m.endpoint.url.name)
	}
	token, _ := readToken(m.file) // only for its expiry
	if expires := expiryOf(token); !expires.IsZero() && time.Now().After(expires) {
		return fmt.Sprintf("the token in %s, which expired at %s; check what renews %s", m.file.value, expires.UTC().Format(time.RFC3339), m.file.name)
	}
	return fmt.Sprintf("the token in %s; check %s", m.file.value, m.file.name)
}

// bearerToken is the syntax of RFC 6750.
var bearerToken = regexp.MustCompile(`^[\w.~+/-]+=*$`)

func readToken(file setting) (string, error) {
	secret, err := readSecret(file)
	token := strings.TrimSpace(secret.value)
	if err == nil && !bearerToken.MatchString(token) {
		err = fmt.Errorf("%s: %s must hold only the token, without JSON, quotes or the word Bearer", file.name, file.value)
	}
	return token, err
}

// expiryOf returns when a JWT says that it expires, or the zero time. Only the broker verifies it.
func expiryOf(token string) time.Time {
	_, rest, _ := strings.Cut(token, ".")
	payload, _, _ := strings.Cut(rest, ".")
	data, _ := base64.RawURLEncoding.DecodeString(payload)
	var claims struct{ Exp float64 }
	if json.Unmarshal(data, &claims) != nil || claims.Exp <= 0 || claims.Exp > 1e11 {
		return time.Time{}
	}
	return time.UnixMilli(int64(claims.Exp * 1000))
}

// open checks e, and returns its host and a client for one request.
func (e tokenEndpoint) open(insecure bool) (host string, web *http.Client, err error) {
	if e.url.value == "" {
		return "", nil, errors.New("OAUTHBEARER needs --kafka-token-file, or sasl.oauthbearer.token.endpoint.url in the file of --kafka-config")
	}
	u, err := url.Parse(e.url.value)
	if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" {
		return "", nil, fmt.Errorf("%s: want a URL with https, http or file", e.url.name)
	}
	var all problems
	if ip, _ := netip.ParseAddr(u.Hostname()); u.Scheme == "http" && !insecure && !ip.IsLoopback() && u.Hostname() != "localhost" {
		all.addf("%s would send the client's secret to %s unencrypted: use https, or add --insecure", e.url.name, u.Host)
	}
	if e.clientID == "" || e.secret == "" {
		all.addf("%s needs clientId and clientSecret in sasl.jaas.config", e.url.name)
	}
	config, err := e.tls.open(func() (tlsSettings, error) { return e.tls, nil })
	all.add(err)
	if len(all) > 0 {
		return "", nil, all.err()
	}
	transport := &http.Transport{Proxy: proxyFor, TLSClientConfig: config(u.Hostname()), DisableKeepAlives: true}
	return u.Host, &http.Client{
		Transport:     basicAuth{e, transport},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }, // the secret goes nowhere else
	}, nil
}

// basicAuth sends a client's id and secret as Java would. The library always escapes them.
type basicAuth struct {
	endpoint tokenEndpoint
	next     http.RoundTripper
}

func (b basicAuth) RoundTrip(r *http.Request) (*http.Response, error) {
	if !b.endpoint.escape {
		r = r.Clone(r.Context())
		r.SetBasicAuth(b.endpoint.clientID, b.endpoint.secret)
	}
	return b.next.RoundTrip(r)
}

// errorCode matches the codes of RFC 6749. Any other text of the endpoint may repeat the secret.
var errorCode = regexp.MustCompile(`^(invalid|unauthorized|unsupported|access)_(client|request|grant|grant_type|scope|denied)$`)

func (e tokenEndpoint) fetch(insecure bool) (token string, expires time.Time, err error) {
	host, web, err := e.open(insecure)
	if err != nil {
		return "", expires, err
	}
	ctx, cancel := context.WithTimeout(context.WithValue(context.Background(), oauth2.HTTPClient, web), tokenLimit)
	defer cancel()
	config := clientcredentials.Config{ClientID: e.clientID, ClientSecret: e.secret, TokenURL: e.url.value, Scopes: strings.Fields(e.scope), AuthStyle: oauth2.AuthStyleInHeader}
	issued, err := config.Token(ctx)
	proxy := describeProxy(e.url.value)
	if response, ok := errors.AsType[*oauth2.RetrieveError](err); ok {
		status := response.Response.StatusCode
		answer := strings.TrimSpace(fmt.Sprintf("HTTP status %d %s", status, errorCode.FindString(response.ErrorCode)))
		if !strings.HasPrefix(strings.ToLower(e.url.value), "https:") { // without TLS, the answer may be the proxy's own
			answer += proxy
		}
		if status >= 500 || status == http.StatusTooManyRequests || status == http.StatusRequestTimeout {
			return "", expires, fmt.Errorf("get a token from %s: %s", host, answer)
		}
		return "", expires, fmt.Errorf("%w: %s gives client %q no token (%s); check the client's id, secret and scope, and %s", client.ErrRefused, host, e.clientID, answer, e.url.name)
	}
	if request, ok := errors.AsType[*url.Error](err); ok {
		err = request.Err // without the URL, whose query may be secret
	}
	if err != nil { // not wrapped, or it would be explained as an error of the broker's connection
		return "", expires, fmt.Errorf("get a token from %s: %v%s", host, err, proxy)
	}
	if !bearerToken.MatchString(issued.AccessToken) {
		return "", expires, fmt.Errorf("get a token from %s: it is not a bearer token", host)
	}
	// The broker goes by the token's own expiry.
	return issued.AccessToken, cmp.Or(expiryOf(issued.AccessToken), issued.Expiry, time.Now().Add(assumedLifetime)), nil
}
