package api

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
)

// ListTransactions (key 66): the transactional ids that this daemon coordinates, and that the client
// may describe.
//
// Versions:
//
//	0    filters by state and producer id
//	1    a filter by the least age
//	2    a regular expression for the whole id
const listTransactionsMax = 2

func (h *handlers) listTransactions(_ context.Context, r *wire.Request) wire.Answer {
	req, may := r.Body.(*kmsg.ListTransactionsRequest), h.rightsOf(r)
	resp := kmsg.NewPtrListTransactionsResponse()
	var pattern *regexp.Regexp
	if expr := req.TransactionalIDPattern; expr != nil && *expr != "" {
		var err error
		if pattern, err = group.CompileRegex(*expr); err != nil {
			resp.ErrorCode = kerr.InvalidRegularExpression.Code
			return wire.Ready(resp)
		}
	}
	wanted := map[string]bool{"Dead": false, "PrepareEpochFence": false} // states that only Kafka has
	for s := txnrecord.Empty; s <= txnrecord.CompleteAbort; s++ {
		wanted[s.String()] = len(req.StateFilters) == 0
	}
	for _, name := range req.StateFilters {
		if _, known := wanted[name]; !known {
			resp.UnknownStateFilters = append(resp.UnknownStateFilters, name)
		}
		wanted[name] = true
	}
	slices.Sort(req.ProducerIDFilters)
	return func(ctx context.Context) (kmsg.Response, error) {
		all, err := h.opts.Transactions.List(ctx)
		for err != nil && backOff(ctx, r, coordinatorStartWait) {
			all, err = h.opts.Transactions.List(ctx)
		}
		resp.ErrorCode = h.codeFor(kmsg.ListTransactions, req.Version, err, "request", "list_transactions")
		now := time.Now().UnixMilli()
		for _, t := range all {
			switch _, named := slices.BinarySearch(req.ProducerIDFilters, t.Producer.ID); {
			case ctx.Err() != nil:
				return nil, context.Cause(ctx)
			case !wanted[t.State.String()], len(req.ProducerIDFilters) > 0 && !named:
			case req.DurationFilterMillis >= 0 && now-t.StartedMs <= req.DurationFilterMillis:
			case !may.gets(access.Describe, access.TransactionalID(t.ID)), pattern != nil && !pattern.MatchString(t.ID):
			default:
				resp.TransactionStates = append(resp.TransactionStates,
					kmsg.ListTransactionsResponseTransactionState{TransactionalID: t.ID, ProducerID: t.Producer.ID, TransactionState: t.State.String()})
			}
		}
		slices.SortFunc(resp.TransactionStates, func(a, b kmsg.ListTransactionsResponseTransactionState) int {
			return strings.Compare(a.TransactionalID, b.TransactionalID)
		})
		return resp, nil
	}
}
