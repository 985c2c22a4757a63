package api_test

import (
	"context"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/testkit/anyreq"
)

// callerOffsets notes what the handlers tell Options.Offsets about a client.
type callerOffsets struct {
	tableGroups
	callers  []api.Caller
	fallback bool
}

func (o *callerOffsets) Commit(req *api.OffsetCommitRequest) func(context.Context) error {
	o.callers = append(o.callers, req.Caller)
	return o.tableGroups.Commit(req)
}

func (o *callerOffsets) Fetch(req *api.OffsetFetchRequest) func(context.Context) error {
	o.fallback = req.Fallback
	return o.tableGroups.Fetch(req)
}

func (o *callerOffsets) Delete(_ context.Context, c api.Caller, _ string, _ []api.OffsetFetch) error {
	o.callers = append(o.callers, c)
	return nil
}

func (o *callerOffsets) DeleteGroup(_ context.Context, c api.Caller, _ string) error {
	o.callers = append(o.callers, c)
	return nil
}

// The ids are spelled out, because released binaries send them.
func TestCallerByClientID(t *testing.T) {
	d := newFailingDaemon(nil)
	for id, want := range map[string]struct {
		caller   api.Caller
		fallback bool
	}{
		"":               {api.CallerKafkaClient, true},
		"muster-produce": {api.CallerKafkaClient, true},
		"adminclient-1":  {api.CallerKafkaClient, true},
		"muster":         {api.CallerConsumer, false},
		"muster-offsets": {api.CallerTool, false},
		"muster-migrate": {api.CallerMigration, false},
		"muster-daemon":  {api.CallerDaemon, false},
	} {
		srv, got, requests := wire.New(wire.Options{}), &callerOffsets{}, d.requests()
		api.Register(srv, d, api.Options{Offsets: got})
		commit, fetch := requests["OffsetCommit"].(*kmsg.OffsetCommitRequest), requests["OffsetFetch"].(*kmsg.OffsetFetchRequest)
		commit.Version, commit.Generation, fetch.Version = 2, -1, 2
		for _, req := range []kmsg.Request{commit, fetch, requests["OffsetDelete"], requests["DeleteGroups"]} {
			if _, err := srv.Do(t.Context(), anyreq.Frame(req, id, 1), "test"); err != nil {
				t.Fatal(err)
			}
		}
		if !slices.Equal(got.callers, slices.Repeat([]api.Caller{want.caller}, 3)) || got.fallback != want.fallback {
			t.Errorf("client id %q: callers %v and fallback %v, want %+v", id, got.callers, got.fallback, want)
		}
	}
}

func TestLocatorByTypeOfKey(t *testing.T) {
	srv := wire.New(wire.Options{})
	api.Register(srv, nil, api.Options{Locators: api.Locators{Transaction: &lateCoordinator{}}})
	for keyType, want := range []int16{kerr.InvalidRequest.Code, 0, kerr.InvalidRequest.Code, kerr.InvalidRequest.Code} {
		resp, err := srv.Do(t.Context(), anyreq.Frame(&kmsg.FindCoordinatorRequest{Version: 1, CoordinatorType: int8(keyType)}, "test", 1), "test")
		if err != nil || resp.(*kmsg.FindCoordinatorResponse).ErrorCode != want {
			t.Errorf("type %d: got %+v, %v", keyType, resp, err)
		}
	}
}
