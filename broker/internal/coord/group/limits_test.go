package group_test

import (
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

func TestJoinLimits(t *testing.T) {
	type request = kmsg.JoinGroupRequest
	text := func(n int) string { return strings.Repeat("x", n) }
	for _, tt := range []struct {
		name  string
		limit int
		set   func(r *request, n int)
		want  error
	}{
		{"name", 1024, func(r *request, n int) { r.Group = text(n) }, kerr.InvalidGroupID},
		{"NUL", 0, func(r *request, n int) { r.Group += strings.Repeat("\x00", n) }, kerr.InvalidGroupID},
		{"protocols", 32, func(r *request, n int) { r.Protocols = slices.Repeat(r.Protocols, n) }, kerr.InconsistentGroupProtocol},
		{"protocol name", math.MaxInt16, func(r *request, n int) { r.Protocols[0].Name = text(n) }, kerr.InvalidRequest},
		{"protocol type", math.MaxInt16, func(r *request, n int) { r.ProtocolType = text(n) }, kerr.InvalidRequest},
		{"instance id", math.MaxInt16, func(r *request, n int) { r.InstanceID = new(text(n)) }, kerr.InvalidRequest},
		{"MiB of metadata", 31, func(r *request, n int) { r.Protocols[0].Metadata = make([]byte, n<<20) }, kerr.GroupMaxSizeReached},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d, over, within := newDriver(group.Config{}), joinRequest(name, "", 0), joinRequest(name, "", 0)
			tt.set(over, tt.limit+1)
			wantErr(t, d.join(over), tt.want)
			if d.memory.Load() != 0 || len(d.writes) > 0 {
				t.Errorf("the refusal leaves %d bytes and %d records", d.memory.Load(), len(d.writes))
			}
			tt.set(within, tt.limit)
			wantErr(t, d.join(within), nil)
			if tt.limit == math.MaxInt16 { // the limit of a string in the record
				d.tick(0)
				wantErr(t, d.assign(1), nil)
				d.checkReplay(t, name)
			}
		})
	}
}

func TestMemberLimit(t *testing.T) {
	for version, accepted := range map[int16]error{3: nil, 4: kerr.MemberIDRequired} {
		d, req := newDriver(group.Config{}), joinRequest(name, "", 0)
		req.Version = version
		for range 20_000 {
			wantErr(t, d.join(req), accepted)
		}
		wantErr(t, d.join(req), kerr.GroupMaxSizeReached)
		wantErr(t, d.join(joinRequest("other", "", 0)), nil)
		d.tick(0)
		d.tick(time.Minute)
		wantErr(t, d.join(req), accepted)
	}
}

func TestMemoryLimit(t *testing.T) {
	const limit = 1 << 20
	d := withMember(t, group.Config{MaxMemory: limit})
	for i := range 5000 {
		req := joinRequest(fmt.Sprint(i), "", 100)
		if i%2 == 0 {
			req.Protocols = nil // refused, but creates its group
		}
		d.join(req)
	}
	if used := d.memory.Load(); used > limit/2+4096 {
		t.Fatalf("new groups take %d bytes", used)
	}
	wantErr(t, d.join(joinRequest("new", "", 1000)), kerr.CoordinatorNotAvailable)

	// An existing group can use the other half, but no more.
	wantErr(t, d.join(joinRequest(name, first, limit/4)), nil)
	wantErr(t, d.join(joinRequest(name, first, limit)), kerr.CoordinatorNotAvailable)
	wantErr(t, d.join(joinRequest(name, "", limit/2)), kerr.CoordinatorNotAvailable)
	wantErr(t, d.assign(limit/2), kerr.CoordinatorNotAvailable)
	wantErr(t, d.join(joinRequest(name, first, 0)), nil)
	wantErr(t, d.assign(limit/4), nil)
}

func TestJoinsBeforeTheClaimAreLimited(t *testing.T) {
	d, queued := newDriver(group.Config{MaxMemory: 1 << 20}), 0
	for range 100 {
		if out := d.Join(&group.Call{}, joinRequest(name, "", 100_000), "c", "/host", d.now); len(out.Answered) == 0 {
			queued++
		}
	}
	if queued != 10 {
		t.Errorf("%d joins of 100 kB wait in 1 MiB", queued)
	}
}

func TestRecordTooLarge(t *testing.T) {
	d := withMember(t, group.Config{})
	d.writeErr = kerr.MessageTooLarge
	wantErr(t, d.assign(1), kerr.UnknownServerError)
	if g, _ := d.Describe(name); !strings.Contains(g.Reason, "max.message.bytes") {
		t.Errorf("the reason is %q", g.Reason)
	}
}

func TestMemoryEstimate(t *testing.T) {
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	d, before := newDriver(group.Config{}), heap()
	for i := range 5000 {
		req := joinRequest(fmt.Sprint(i), "", 10_000)
		req.Protocols[0].Metadata = req.Protocols[0].Metadata[:30] // part of a large frame
		d.join(req)
		d.Tick(req.Group, d.now)
	}
	d.writes = nil
	if used := heap() - before; used > d.memory.Load() {
		t.Errorf("the groups take %d bytes and are charged %d", used, d.memory.Load())
	}
}
