package etcd

import (
	"context"
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry/etcd/internal/joinqueue"
	"github.com/muster-io/muster/registry/internal/extension"
)

func TestQueueAdmitsTheNextMemberWhenATurnEnds(t *testing.T) {
	t.Parallel()
	server, err := StartServer(t.Context(), freePorts(t, t.TempDir()))
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	st := openAs(t, server.Endpoint, "")
	// No turn is ended here, so the last members get theirs only because the server ends those that hang.
	const crowd = 9
	turns, began := make(chan error, crowd), time.Now()
	for i := range crowd {
		go func() {
			_, err := st.AwaitTurn(within(t, longEnough), fmt.Sprint("g\xff", i))
			turns <- err
		}()
	}
	for range crowd {
		if err := <-turns; err != nil {
			t.Fatal(err)
		}
	}
	if waited := time.Since(began); waited < joinqueue.LongestTurn {
		t.Errorf("all had their turns after %s", waited)
	}
	// A wait that is given up, and a turn that is ended, each leave their place to the next.
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for range 1000 {
		if end, err := st.AwaitTurn(ended, "g"); err == nil {
			end()
		}
		end, err := st.AwaitTurn(within(t, longEnough), "g")
		if err != nil {
			t.Fatal(err)
		}
		end()
	}
}

func TestOnlyThoseWhoMayJoinAGroupMayQueue(t *testing.T) {
	t.Parallel()
	_, owner, viewer := startWithViewer(t, time.Hour)
	if _, err := owner.AwaitTurn(within(t, longEnough), "g"); err != nil {
		t.Errorf("an owner: %v", err)
	}
	if _, err := viewer.AwaitTurn(within(t, longEnough), "g"); status.Code(err) != codes.PermissionDenied {
		t.Errorf("a viewer: %v", err)
	}
	for client, want := range map[access.Client]error{
		{Principal: "User:a", Profile: true}:               nil,
		{Principal: "User:a", Profile: true, Viewer: true}: access.ErrNeedsSuper,
		{Principal: "User:a", Profile: true, Agent: true}:  access.ErrNeedsSuper,
	} {
		if err := (caller{Client: client}).check(method(extension.QueueMethod)); err != want {
			t.Errorf("%+v: %v", client, err)
		}
	}
}
