package guard

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/registry/memory"
)

// A loginPage has the users ann, who may describe the cluster, and bob. Its /events never ends by itself.
type loginPage struct {
	*Guard
	t       *testing.T
	handler http.Handler
	log     locked.Buffer
}

func newLoginPage(t *testing.T) *loginPage {
	p, store := &loginPage{t: t}, memory.New()
	p.Guard = New(Options{Store: store, Metrics: prometheus.NewRegistry(), Logger: slog.New(slog.NewTextHandler(&p.log, nil))})
	p.handler = p.NewHTTPLogin().Require(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/events" {
			<-r.Context().Done()
		}
	}), http.NotFoundHandler())
	if got := p.get("/", "ann", "secret"); got != "404 404 page not found" {
		t.Errorf("before the users are loaded: %s", got)
	}
	p.must(p.Open(t.Context()))
	t.Cleanup(func() { p.must(p.Close()) })
	p.setPassword("ann", "secret")
	p.setPassword("bob", "secret")
	p.must(p.Editor().CreateACLs(t.Context(), []access.ACL{{Principal: "User:ann", Host: "*", Operation: access.Describe, Resource: access.Cluster()}}))
	return p
}

func (p *loginPage) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *loginPage) setPassword(name, password string) {
	p.must(p.Editor().ChangeUser(p.t.Context(), name, func(u *access.User, _ bool) (bool, error) { return true, u.SetPassword(password) }))
}

func (p *loginPage) get(path, name, password string) string {
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(p.t.Context(), "GET", path, nil)
	r.SetBasicAuth(name, password)
	p.handler.ServeHTTP(w, r)
	return strings.TrimSpace(fmt.Sprint(w.Code, " ", w.Body))
}

func TestPageNeedsAPasswordAndTheRight(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := newLoginPage(t)
		const wrong = "401 wrong user name or password"
		for _, c := range [][3]string{
			{"ann", "secret", "200"}, {"ann", "secrets", wrong}, {"ann", "", wrong}, {"secret", "ann", wrong},
			{"ann\x00ann", "secret", wrong}, {"bob", "secret", "401 " + errNoDescribe.Error()},
		} {
			if got := p.get("/", c[0], c[1]); got != c[2] {
				t.Errorf("%q: %s", c, got)
			}
		}
		if !p.log.HasLine("login failed", "listener=http", "User:ann", "wrong password") || p.log.Contains("secret") {
			t.Errorf("log:\n%s", &p.log)
		}
	})
}

func TestStreamEndsWithItsLogin(t *testing.T) {
	for name, revoke := range map[string]func(*loginPage){
		"new password": func(p *loginPage) { p.setPassword("ann", "other") },
		"deleted ACL":  func(p *loginPage) { p.must(p.Editor().DeleteACLs(p.t.Context(), p.table.ACLs(nil))) },
		"deleted user": func(p *loginPage) {
			p.must(p.Editor().ChangeUser(p.t.Context(), "ann", func(*access.User, bool) (bool, error) { return false, nil }))
		},
	} {
		bubble.Test(t, func(t *testing.T) {
			p, ended := newLoginPage(t), make(chan string, 1)
			go func() { ended <- p.get("/events", "ann", "secret") }()
			synctest.Wait()
			p.setPassword("bob", "other")
			p.setPassword("ann", "secret")
			time.Sleep(time.Second)
			if len(ended) > 0 {
				t.Fatal("the change of another user, or the same password, ends the stream")
			}
			revoke(p)
			time.Sleep(time.Second)
			if got := p.get("/", "ann", "secret"); len(ended) == 0 || !strings.HasPrefix(got, "401") {
				t.Errorf("%s: %d streams have ended, and a new request gets %s", name, len(ended), got)
			}
		})
	}
}

func TestWrongPasswordsAreCheckedAtABoundedRate(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := newLoginPage(t)
		var guesses sync.WaitGroup
		var checked atomic.Int64
		for range 100 {
			guesses.Go(func() {
				if !strings.HasPrefix(p.get("/", "ann", ""), "429") {
					checked.Add(1)
				}
			})
		}
		guesses.Wait()
		if got := p.get("/", "ann", "secret"); checked.Load() > 41 || got != "200" {
			t.Errorf("%d checks in 10 s, and then the right password gets %s", checked.Load(), got)
		}
	})
}
