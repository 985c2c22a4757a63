package daemons

import (
	"context"
	"fmt"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestWhoLagsBehindARevocation(t *testing.T) {
	here, _ := os.Hostname()
	refusal := func(ip string) error {
		return &net.OpError{Op: "dial", Addr: &net.TCPAddr{IP: net.ParseIP(ip)}, Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
	}
	const current = `{"version":1,"confirms_access":true}`
	const none, registered, away = "{[] []}", "{[1] []}", "{[] [1]}"
	for name, c := range map[string]struct {
		enrollment string
		session    bool
		applied    int // how many of the three changes; -1 for no confirmation, and 4 for one of another etcd
		hostname   string
		dial       error
		want       string
	}{
		"up to date":                   {enrollment: current, session: true, applied: 3, want: none},
		"lacks a put":                  {enrollment: current, session: true, applied: 1, want: registered},
		"lacks the deletion":           {enrollment: current, session: true, applied: 2, want: registered},
		"cut off afterwards":           {enrollment: current, applied: 3, dial: os.ErrDeadlineExceeded, want: none},
		"restored to lower revisions":  {enrollment: current, applied: 4, dial: os.ErrDeadlineExceeded, want: away},
		"stopped":                      {enrollment: current, applied: -1, dial: os.ErrDeadlineExceeded, want: none},
		"silent":                       {enrollment: current, dial: os.ErrDeadlineExceeded, want: away},
		"name unknown here":            {enrollment: current, dial: &net.OpError{Err: &net.DNSError{IsNotFound: true}}, want: away},
		"refuses":                      {enrollment: current, dial: refusal("192.0.2.1"), want: none},
		"refuses on this loopback":     {enrollment: current, hostname: here, dial: refusal("127.0.0.1"), want: none},
		"loopback of another machine":  {enrollment: current, hostname: "not-" + here, dial: refusal("127.0.0.1"), want: away},
		"refuses, but has its session": {enrollment: current, session: true, dial: refusal("192.0.2.1"), want: registered},
		"forgotten":                    {dial: os.ErrDeadlineExceeded, want: none},
		"forgotten, and back":          {session: true, want: registered},
	} {
		st := memory.New()
		commit := func(op registry.Op) int64 {
			res, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{op}})
			if err != nil {
				t.Fatal(err)
			}
			return res.Revision
		}
		ex, bob := access.UsersPrefix("")+"ex", access.UsersPrefix("")+"bob"
		states := []Confirmation{
			{},
			{Revision: commit(registry.Put(ex, nil, 0)), Records: 1},
			{Revision: commit(registry.Put(bob, nil, 0)), Records: 2},
			{Revision: commit(registry.Delete(ex)), Records: 1},
			{Revision: 1000, Records: 1},
		}
		if c.enrollment != "" {
			commit(registry.Put(key("", 1), []byte(c.enrollment), 0))
		}
		if c.session {
			commit(registry.Put(registry.Root("").Broker(1), []byte(`{"version":1,"host":"a","port":1,"muster_version":"1"}`), 0))
		}
		if c.applied >= 0 {
			s := states[c.applied]
			commit(registry.Put(ConfirmationKey("", 1), fmt.Appendf(nil, `{"version":1,"revision":%d,"records":%d,"hostname":%q}`, s.Revision, s.Records, c.hostname), 0))
		}
		dial := func(context.Context, string, string) (net.Conn, error) { return nil, c.dial }
		lag, err := AccessWait{Store: st, ForAway: true, Dial: dial}.Await(t.Context(), time.Now())
		if got := fmt.Sprint(lag); got != c.want || err != nil {
			t.Errorf("%s: %s, %v; want %s", name, got, err, c.want)
		}
	}
}
