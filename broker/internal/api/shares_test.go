package api_test

import (
	"cmp"
	"context"
	"slices"

	"github.com/muster-io/muster/broker/internal/share"
)

// fixedShares gives each partition the same error, which may be nil.
type fixedShares struct{ err error }

func (f fixedShares) Serve(_ context.Context, req *share.Request) (func(context.Context) share.Response, error) {
	var resp share.Response
	for _, p := range req.Partitions {
		one := &share.ResponsePartition{Partition: p.Partition, AcknowledgeErr: f.err}
		if req.Fetch != nil {
			one.FetchErr, one.AcknowledgeErr = cmp.Or(req.MayRead(p.Topic), f.err), nil
		}
		resp.Partitions = append(resp.Partitions, one)
	}
	return func(context.Context) share.Response { return resp }, nil
}

func (fixedShares) IssueTicket(string) string { return "ticket" }

func (f fixedShares) WithTicket(string) share.States { return f }

func (f fixedShares) Admit() error { return f.err }

func (f fixedShares) Initialize(_ context.Context, _ string, _ int32, starts []share.Start) []error {
	return slices.Repeat([]error{f.err}, len(starts))
}

func (f fixedShares) Delete(_ context.Context, _ string, parts []share.Partition) []error {
	return slices.Repeat([]error{f.err}, len(parts))
}

func (f fixedShares) Summaries(_ context.Context, _ string, parts []share.Partition, _ int) []share.Summary {
	return slices.Repeat([]share.Summary{{Err: f.err}}, len(parts))
}
