package login

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jcmturner/gokrb5/v8/iana/errorcode"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/proxytest"
)

func TestRenewal(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		errDown := errors.New("down")
		var asked atomic.Int64
		var down atomic.Bool
		r := &renewal[int64]{fetch: func() (int64, time.Time, error) {
			number := asked.Add(1)
			time.Sleep(time.Second)
			if down.Load() {
				return 0, time.Time{}, errDown
			}
			return number, time.Now().Add(100 * time.Minute), nil
		}}
		// want logs in on ten connections at once.
		want := func(when string, credential int64, wantErr error, wait time.Duration, requests int64) {
			t.Helper()
			began := time.Now()
			var logins sync.WaitGroup
			for range 10 {
				logins.Go(func() {
					if got, err := r.get(t.Context()); err != wantErr || err == nil && got != credential || time.Since(began) != wait {
						t.Errorf("%s: credential %d and error %v after %v", when, got, err, time.Since(began))
					}
				})
			}
			logins.Wait()
			if synctest.Wait(); asked.Load() != requests {
				t.Errorf("%s: %d requests, want %d", when, asked.Load(), requests)
			}
		}
		want("at first", 1, nil, time.Second, 1)
		time.Sleep(49 * time.Minute)
		want("before half of the lifetime", 1, nil, 0, 1)
		time.Sleep(2 * time.Minute)
		want("during the renewal", 1, nil, 0, 2)
		time.Sleep(time.Minute)
		want("after the renewal", 2, nil, 0, 2)

		down.Store(true)
		time.Sleep(80 * time.Minute)
		want("while the issuer is down", 2, nil, 0, 3)
		time.Sleep(10 * time.Minute)
		want("near the end", 0, errDown, time.Second, 4)
		want("right after a failure", 0, errDown, 0, 4)
		down.Store(false)
		time.Sleep(fetchPause)
		want("when the issuer is back", 5, nil, time.Second, 5)

		r.drop()
		want("right after a refusal", 5, nil, 0, 5)
		time.Sleep(fetchPause)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := r.get(ended); err != context.Canceled {
			t.Errorf("a caller that gives up gets %v", err)
		}
		want("after a refusal", 6, nil, time.Second, 6)
	})
}

// firstMessage returns what a mechanism sends first.
func firstMessage(t *testing.T, k Kafka) func() (string, error) {
	t.Helper()
	s, err := k.read()
	if err != nil {
		t.Fatal(err)
	}
	mechanism, err := s.sasl.open(false, func() (saslSettings, error) {
		now, err := k.read()
		return now.sasl, err
	})
	if err != nil {
		t.Fatal(err)
	}
	return func() (string, error) {
		_, message, err := mechanism.Authenticate(t.Context(), "localhost:9092")
		return string(message), err
	}
}

const saslOAuth = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n"

func TestSecretsAreReadAgain(t *testing.T) {
	config, token := file(t, saslPlain+plainModule+`username=ann password=old;`), file(t, "old")
	logins := []func() (string, error){
		firstMessage(t, Kafka{Config: config}),
		firstMessage(t, Kafka{SASL: "oauthbearer", TokenFile: token}),
		firstMessage(t, Kafka{Config: file(t, saslOAuth+"sasl.oauthbearer.token.endpoint.url=file://"+token)}),
		firstMessage(t, Kafka{Config: file(t, saslOAuth+"sasl.login.callback.handler.class=com.example.Handler"), TokenFile: token}),
	}
	rewrite(t, config, saslPlain+plainModule+`username=ann password=new;`)
	rewrite(t, token, "\ufeffnew \r\n")
	for i, login := range logins {
		if message, err := login(); !strings.Contains(message, "new") {
			t.Errorf("login %d sends %q: %v", i, message, err)
		}
	}
	rewrite(t, token, `{"access_token": "hush"}`)
	_, err := logins[1]()
	wantError(t, err, "must hold only the token")
}

func TestTokenEndpoint(t *testing.T) {
	endpoint := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, secret, _ := r.BasicAuth()
		switch r.URL.Path {
		case "/down":
			http.Error(w, secret, http.StatusServiceUnavailable)
		case "/moved":
			http.Redirect(w, r, "/token", http.StatusTemporaryRedirect)
		case "/refused":
			w.WriteHeader(http.StatusUnauthorized)
			fmt.Fprintf(w, `{"error": %q}`, secret)
		default:
			fmt.Fprintf(w, `{"access_token": "%x.%s", "expires_in": 60}`, secret, r.PostFormValue("scope"))
		}
	}))
	defer endpoint.Close()
	trusted := file(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: endpoint.Certificate().Raw})))
	config := func(url, more string) Kafka {
		return Kafka{Config: file(t, saslOAuth+more+"\nsasl.oauthbearer.token.endpoint.url="+url+"\nsasl.jaas.config=x.OAuthBearerLoginModule required "+
			`clientId=muster clientSecret="hush+" scope=kafka extension_pool=p1 ssl.truststore.location="`+trusted+`";`)}
	}
	for more, secret := range map[string]string{"": "hush+", "sasl.oauthbearer.header.urlencode=true": "hush%2B", "sasl.oauthbearer.client.credentials.client.secret=new": "new"} {
		if message, err := firstMessage(t, config(endpoint.URL, more))(); message != fmt.Sprintf("n,,\x01auth=Bearer %x.kafka\x01pool=p1\x01\x01", secret) {
			t.Errorf("with %q the message is %q: %v", more, message, err)
		}
	}
	for path, status := range map[string]string{"/down": "503", "/moved": "307", "/refused": "401"} {
		_, err := firstMessage(t, config(endpoint.URL+path+"?key=hush", ""))()
		wantError(t, err, status)
		if errors.Is(err, client.ErrRefused) != (path != "/down") {
			t.Errorf("%s: only an outage may pass: %v", path, err)
		}
	}
	_, err := config("http://issuer.invalid/token", "").Dialer(false) // which sends nothing
	wantError(t, err, "unencrypted")
}

func TestTokenEndpointBehindAProxy(t *testing.T) {
	proxy := proxytest.Start(t)
	_, err := firstMessage(t, Kafka{Config: file(t, saslOAuth+"\nsasl.oauthbearer.token.endpoint.url="+proxytest.Hide("https://127.0.0.1:1/token")+
		"\nsasl.jaas.config=x.OAuthBearerLoginModule required clientId=muster clientSecret=hush;")})()
	proxy.Check(t, fmt.Sprint(err))
}

func TestTokenStaysOnLoopback(t *testing.T) {
	dialer := dialerOf(t, Kafka{SASL: "oauthbearer", TokenFile: file(t, "hush")})
	dialer.Dial = func(context.Context, string) (net.Conn, error) { // a pipe has no loopback address
		conn, _ := net.Pipe()
		return conn, nil
	}
	_, err := dialer.DialContext(t.Context(), "tcp", "kafka:9092")
	wantError(t, err, "would send the token", "--insecure")
}

// The logins with a real KDC are in conformance.
func TestKerberosWithoutKDC(t *testing.T) {
	kdc, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	defer kdc.Close()
	serving.Go(func() {
		for conn, err := kdc.Accept(); err == nil; conn, err = kdc.Accept() {
			conn.Close()
		}
	})
	t.Setenv("KRB5_CONFIG", file(t, fmt.Sprintf("[libdefaults]\ndefault_realm=A.TEST\nudp_preference_limit=1\n[realms]\nA.TEST={\nkdc=%s\n}", kdc.Addr())))
	table := keytab.New()
	for _, name := range []string{"ann", "bob/host"} {
		if err := table.AddEntry(name, "A.TEST", "hush", time.Now(), 1, etypeID.AES256_CTS_HMAC_SHA1_96); err != nil {
			t.Fatal(err)
		}
	}
	data, err := table.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	keys := file(t, string(data))
	_, err = firstMessage(t, Kafka{SASL: "gssapi", Keytab: keys, User: "bob/host"})()
	if wantError(t, err, "get a Kerberos ticket for bob/host@A.TEST"); errors.Is(err, client.ErrRefused) {
		t.Errorf("a KDC that is down may come back: %v", err)
	}
	_, err = Kafka{SASL: "gssapi", Keytab: keys}.Dialer(false)
	wantError(t, err, "ann@A.TEST", "choose one with --kafka-user")
	_, err = Kafka{SASL: "gssapi", Keytab: file(t, string(data[:len(data)-9])+"hush")}.Dialer(false)
	wantError(t, err, "is damaged")
	for cache, want := range map[string]string{"KEYRING:persistent:0": "is not a file", keys: "is not a ticket cache", file(t, "\x05"): "is not a ticket cache"} {
		t.Setenv("KRB5CCNAME", cache)
		_, err = Kafka{SASL: "gssapi"}.Dialer(false)
		wantError(t, err, want, "run kinit")
	}
}

func TestRefusalOfAKDCGoesByItsCode(t *testing.T) {
	id := identity{principal: "ann"}
	for code, want := range map[int32]string{
		errorcode.KDC_ERR_C_PRINCIPAL_UNKNOWN: "does not know the principal ann",
		errorcode.KRB_AP_ERR_SKEW:             "clocks",
		errorcode.KDC_ERR_CLIENT_REVOKED:      "with KDC_ERR_CLIENT_REVOKED",
		999:                                   "with code 999",
	} {
		wantError(t, id.explain(fmt.Errorf("ask: %w", messages.KRBError{ErrorCode: code}), ""), want)
	}
	for _, passing := range []error{messages.KRBError{ErrorCode: errorcode.KDC_ERR_SVC_UNAVAILABLE}, errors.New("no KDC of realm KDC_ERR_A serves")} {
		if err := id.explain(passing, ""); errors.Is(err, client.ErrRefused) {
			t.Errorf("an outage counts as a refusal: %v", err)
		}
	}
}
