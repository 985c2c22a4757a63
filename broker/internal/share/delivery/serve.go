package delivery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/share"
)

// An exchange is a request on its way to its response.
type exchange struct {
	*share.Request
	service  *Service
	session  *session
	opening  opening
	settings share.Settings
	listed   map[share.Partition]*share.ResponsePartition
}

// Serve implements api.Shares.
func (s *Service) Serve(conn context.Context, req *share.Request) (func(context.Context) share.Response, error) {
	req.Partitions = merged(req.Partitions)
	if req.Fetch != nil {
		slices.SortFunc(req.Fetch.Forgotten, share.Partition.Compare)
	}
	session, opening, err := s.sessions.enter(conn, req)
	if errors.Is(err, kerr.ShareSessionLimitReached) { // clients retry without a word
		s.warn("share session refused", req.Group, "member", req.Member, "error", err)
	}
	if err != nil {
		return nil, err
	}
	x := &exchange{req, s, session, opening, s.opts.Settings(req.Group), map[share.Partition]*share.ResponsePartition{}}
	var writes []pending
	for _, p := range req.Partitions {
		if len(p.Acknowledgements) > 0 {
			out, stored := x.list(p.Partition), x.acknowledge(p)
			writes = append(writes, func(ctx context.Context) error { out.AcknowledgeErr = stored(ctx); return nil })
		}
	}
	if req.Epoch == share.CloseEpoch {
		writes = append(writes, s.sessions.end(session, nil)...)
	}
	return func(ctx context.Context) share.Response {
		disk, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		for _, stored := range writes {
			_ = stored(disk) // a window repeats a release that has failed
		}
		if f := req.Fetch; f != nil && f.Records > 0 && f.MaxBytes > 0 && req.Epoch != share.CloseEpoch {
			x.fetch(ctx, disk)
		}
		return share.Response{LockDuration: x.settings.LockDuration,
			Partitions: slices.SortedFunc(maps.Values(x.listed), func(a, b *share.ResponsePartition) int { return a.Compare(b.Partition) })}
	}, nil
}

// merged sorts the partitions of a request, and joins the entries of one that it names twice.
func merged(parts []share.RequestPartition) []share.RequestPartition {
	slices.SortStableFunc(parts, func(a, b share.RequestPartition) int { return a.Compare(b.Partition) })
	out := parts[:0]
	for _, p := range parts {
		if n := len(out) - 1; n >= 0 && out[n].Partition == p.Partition {
			out[n].Acknowledgements = append(out[n].Acknowledgements, p.Acknowledgements...)
		} else {
			out = append(out, p)
		}
	}
	return out
}

// list adds a partition to the response.
func (x *exchange) list(p share.Partition) *share.ResponsePartition {
	if x.listed[p] == nil {
		x.listed[p] = &share.ResponsePartition{Partition: p}
	}
	return x.listed[p]
}

var errNotFetched = fmt.Errorf("the group has no records in flight in this partition: %w", kerr.UnknownTopicOrPartition)

func (x *exchange) acknowledge(p share.RequestPartition) pending {
	s := x.service
	log, err := s.logOf(p.Partition)
	if err := cmp.Or(x.MayRead(p.Topic), err, share.CheckAcknowledgements(p.Acknowledgements, x.Renewals)); err != nil {
		return ended(err)
	}
	s.mu.Lock()
	w := s.windows[share.Key{Group: x.Group, Partition: p.Partition}]
	s.mu.Unlock()
	if w == nil || w.log != log {
		return ended(errNotFetched)
	}
	return w.step(func(m *share.Window, now time.Time) (*share.Change, error) {
		c, err := m.Acknowledge(x.session.holder, p.Acknowledgements, &x.settings, now)
		if err == share.ErrMemory {
			s.warn("acknowledgement refused", x.Group, "member", x.Member, "error", err)
		}
		return c, err
	})
}
