//go:build integration

package api_test

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/registry"
)

// Offsets that are easy to find in a response.
const (
	hiddenOffset = 0x5ec2e7
	userOffset   = 0x0be110
)

func hasOffset(resp kmsg.Response, offset uint64) bool {
	return mentions(resp, string(binary.BigEndian.AppendUint64(nil, offset)))
}

func commitOf(version int16, offset int64, targets ...reqtest.Target) *kmsg.OffsetCommitRequest {
	req := reqtest.Usual(kmsg.OffsetCommit, version, targets[0]).(*kmsg.OffsetCommitRequest)
	req.Topics[0].Partitions[0].Offset = offset
	for _, at := range targets[1:] {
		req.Topics = append(req.Topics, commitOf(version, offset, at).Topics...)
	}
	return req
}

func fetchOfBoth(version int16, one, two reqtest.Target) kmsg.Request {
	req, more := reqtest.Usual(kmsg.OffsetFetch, version, one).(*kmsg.OffsetFetchRequest), reqtest.Usual(kmsg.OffsetFetch, version, two).(*kmsg.OffsetFetchRequest)
	req.Topics, req.Groups[0].Topics = append(req.Topics, more.Topics...), append(req.Groups[0].Topics, more.Groups[0].Topics...)
	return req
}

func (g *guarded) setPhase(t *testing.T, group, phase string) {
	put := registry.Put(g.Config.Root.Group(group).Migration(), fmt.Appendf(nil, `{"version":1,"phase":%q}`, phase), 0)
	if _, err := g.Registry().Txn(t.Context(), registry.Txn{Then: []registry.Op{put}}); err != nil {
		t.Fatal(err)
	}
}

// An allowed topic does not carry a forbidden one along, whichever stores a group uses. Version 0
// goes to a second daemon, which forwards it as a super user.
func TestForbiddenOffsetsBesideAllowedOnes(t *testing.T) {
	withBothStores(t, func(t *testing.T, g *guarded) {
		secret, open := g.at, g.admin.Prepare("open-topic", g.at.Group)
		g.admin.SetACLs(allow(access.All, access.Group("*")), allow(access.Read, access.Topic(open.Topic)))
		other := reqtest.Dial(t, "127.0.0.1", upstreamtest.Start(t, g.Peer(t, 2)).Address())
		for _, phase := range []string{registry.StorageRegistry, registry.StorageDual, registry.StorageTopic} {
			secret.Group, open.Group = phase, phase
			if phase != registry.StorageRegistry {
				g.setPhase(t, phase, phase)
			}
			g.admin.Must(commitOf(0, hiddenOffset, secret))
			stored := func() (found [3]bool) {
				for version := range found {
					found[version] = hasOffset(g.admin.Must(reqtest.Usual(kmsg.OffsetFetch, int16(version), secret)), hiddenOffset)
				}
				return found
			}
			before := stored()
			for version, c := range append([]*reqtest.Conn{other}, slices.Repeat([]*reqtest.Conn{g.user}, 10)...) {
				wantCodes(t, phase+": a commit", c.Ask(commitOf(int16(version), userOffset, secret, open)), 29)
				resp := c.Ask(fetchOfBoth(int16(version), secret, open))
				wantCodes(t, phase+": a fetch", resp, 29)
				if hasOffset(resp, hiddenOffset) || !hasOffset(resp, userOffset) {
					t.Errorf("%s: OffsetFetch %d: %+v", phase, version, resp)
				}
			}
			wantCodes(t, phase+": nothing to forward", other.Ask(reqtest.Usual(kmsg.OffsetFetch, 0, secret)), 29)
			if resp := g.user.Must(&kmsg.OffsetFetchRequest{Version: 5, Group: phase}); mentions(resp, secret.Topic) || !hasOffset(resp, userOffset) {
				t.Errorf("%s: all offsets: %+v", phase, resp)
			}
			deletion := reqtest.Usual(kmsg.OffsetDelete, 0, secret).(*kmsg.OffsetDeleteRequest)
			wantCodes(t, phase+": a deletion", g.user.Ask(deletion), 29)
			deletion.Topics = append(deletion.Topics, reqtest.Usual(kmsg.OffsetDelete, 0, open).(*kmsg.OffsetDeleteRequest).Topics...)
			wantCodes(t, phase+": a deletion of both", g.user.Ask(deletion), 29)
			if after := stored(); after != before || !before[0] || !before[1] && phase != registry.StorageRegistry {
				t.Errorf("%s: versions 0 to 2 found the forbidden offset %v, and now %v", phase, before, after)
			}
		}
		wantCodes(t, "the offsets topic", g.user.Ask(reqtest.Usual(kmsg.Fetch, 12, reqtest.Target{Topic: registry.OffsetsTopic})), 29)
		old := (&broker{addr: g.Address()}).dial(t)
		wantCodes(t, "the consumer of 0.8.2", ask[kmsg.Response](old, reqtest.Usual(kmsg.OffsetFetch, 1, secret)), 14)
	})
}

// A step back in the name of another client would outdate that client's connection.
func TestOnlyDaemonsCommitForOthers(t *testing.T) {
	t.Parallel()
	g := startGuarded(t, false)
	g.admin.SetACLs(allow(access.Read, access.Group(g.at.Group)), allow(access.Read, access.Topic(g.at.Topic)))
	g.connect(t)
	g.admin.Must(commitOf(8, 5, g.at))
	forged := commitOf(8, 4, g.at)
	forged.UnknownTags.Set(private.TagOrigin, append(binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixNano())), "/127.0.0.2 reqtest"...))
	g.user.Must(forged)
	wantCodes(t, "the other client's commit", g.admin.Ask(commitOf(8, 6, g.at)))
}

// A hold would shut Kafka's own clients out of the group.
func TestDescribingTakesNoHold(t *testing.T) {
	t.Parallel()
	g := startGuarded(t, true)
	var joined atomic.Bool
	g.kafka.ControlKey(int16(kmsg.JoinGroup), func(req kmsg.Request) (kmsg.Response, error, bool) {
		joined.CompareAndSwap(false, mentions(req, "watched"))
		return nil, nil, false
	})
	g.at.Group = "watched"
	g.setPhase(t, g.at.Group, registry.StorageTopic) // version 0 then reads from Kafka too
	fetch := func(op access.Operation, wantHeld bool) {
		g.admin.SetACLs(allow(op, access.Group(g.at.Group)), allow(op, access.Topic(g.at.Topic)))
		for _, version := range g.user.Versions()[kmsg.OffsetFetch] {
			g.user.Ask(reqtest.Usual(kmsg.OffsetFetch, version, g.at))
		}
		if joined.Load() != wantHeld {
			t.Errorf("group %s with %s: held is %t", g.at.Group, op, joined.Load())
		}
	}
	fetch(access.Describe, false)
	fetch(access.Read, false)

	// The fetch may now be that of a ZooKeeper member, but not without the right to read.
	g.at.Group = "watched-member"
	store := g.Registry()
	lease, err := store.Grant(t.Context(), upstreamtest.Patience)
	if err == nil {
		_, err = store.Txn(t.Context(), registry.Txn{Then: []registry.Op{
			registry.Put(keys.ZooKeeperSession("", lease.ID), []byte("{}"), lease.ID),
			registry.Put(registry.Root("").Group(g.at.Group).ID("m"), []byte("of an unknown client"), lease.ID),
		}})
	}
	if err != nil {
		t.Fatal(err)
	}
	fetch(access.Describe, false)
	fetch(access.Read, true)
}
