package oldzk_test

import (
	"errors"
	"net"
	"testing"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/fakezk"
)

func TestRequireEmptyKeepsANodeWhoseACLIsMasked(t *testing.T) {
	const ids = "/consumers/g/ids"
	server := fakezk.New("kafka", nil)
	server.Put(ids, "")
	server.MaskACL(ids)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve(t.Context(), ln)
	conn, err := oldzk.Dial(t.Context(), ln.Addr().String(), oldzk.Login{})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	register := func(name string) error {
		return conn.Multi(oldzk.Op{Kind: oldzk.RequireEmpty, Path: ids}, oldzk.Op{Kind: oldzk.Create, Path: ids + "/" + name})
	}
	_, before, errBefore := conn.Get(ids)
	errFirst := register("first")
	_, after, errAfter := conn.Get(ids)
	if err := errors.Join(errBefore, errFirst, errAfter); err != nil {
		t.Fatal(err)
	}
	if after.Czxid != before.Czxid {
		t.Error("the node was created again, with the masked ACL")
	}
	if err := register("second"); !errors.Is(err, zk.ErrNotEmpty) {
		t.Errorf("with a child: got %v", err)
	}
}
