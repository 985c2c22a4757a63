package oldzk_test

import (
	"errors"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/fakezk"
)

func TestNewNodesAreAsProtectedAsTheirParent(t *testing.T) {
	const group, use = "/consumers/g", zk.PermAll &^ zk.PermAdmin
	server := fakezk.New("kafka", nil)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve(t.Context(), ln)
	conn, err := oldzk.Dial(t.Context(), ln.Addr().String()+"/kafka", oldzk.Login{Digest: func() (string, error) { return "muster:secret", nil }})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	closed := append(zk.WorldACL(zk.PermRead), zk.DigestACL(zk.PermAll, "muster", "secret")...)
	masked := func(user string) []zk.ACL { return []zk.ACL{{Perms: use, Scheme: "digest", ID: user + ":x"}} }
	for name, c := range map[string]struct{ parent, want []zk.ACL }{
		"open":         {zk.WorldACL(zk.PermAll), zk.WorldACL(zk.PermAll)},
		"closed":       {closed, closed},
		"create-only":  {zk.WorldACL(zk.PermRead | zk.PermCreate), zk.WorldACL(use)},
		"own-masked":   {masked("muster"), zk.DigestACL(use, "muster", "secret")},
		"other-masked": {append(masked("muster"), masked("app")...), nil},
	} {
		dir := group + name
		server.Put("/kafka"+dir, "")
		server.SetACL("/kafka"+dir, c.parent)
		err := conn.Multi(oldzk.Op{Kind: oldzk.Create, Path: dir + "/owners"}, oldzk.Op{Kind: oldzk.Create, Path: dir + "/owners/t"})
		if c.want == nil {
			for _, err := range []error{err, conn.CheckRights(dir, false)} {
				if !errors.Is(err, zk.ErrNoAuth) || !strings.Contains(err.Error(), "ADMIN") {
					t.Errorf("%s: got %v, want an error that names the missing right", name, err)
				}
			}
			continue
		}
		_, errTouch := conn.Touch(dir + "/touched")
		for _, path := range []string{"/owners", "/owners/t", "/touched"} {
			if got, errACL := conn.ACL(dir + path); !slices.Equal(got, c.want) {
				t.Errorf("%s: %s has %v, want %v; %v", name, path, got, c.want, errors.Join(err, errTouch, errACL))
			}
		}
	}
}
