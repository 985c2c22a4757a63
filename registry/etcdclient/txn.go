package etcdclient

import (
	"context"
	"math"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/registry"
)

// maxSendBytes is clientv3's limit for a request, a little above the server's default.
const maxSendBytes = 2 << 20

// Txn implements registry.Store.
func (s *Store) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	sent, wrapped := exposePuts(t)
	req := txnRequest(sent)
	var res *pb.TxnResponse
	err := s.call(ctx, repeat(!writes(t)), func(ctx context.Context, c *conn) (err error) {
		res, err = c.txn(ctx, req)
		return err
	})
	if err != nil {
		return registry.TxnResult{}, s.txnError(ctx, t, err)
	}
	result, err := s.checkedResult(ctx, sent, res)
	if err == nil {
		s.conns.identity.noteTxn(sent, result)
	}
	if err == nil && wrapped {
		if !result.Succeeded { // the wrapper has no conditions
			return registry.TxnResult{}, s.txnError(ctx, t, errIncomplete)
		}
		result = *result.Items[0].Txn
	}
	return result, err
}

// txn has the options of clientv3's own calls.
func (c *conn) txn(ctx context.Context, req *pb.TxnRequest) (*pb.TxnResponse, error) {
	res, err := clientv3.RetryKVClient(c.client).Txn(ctx, req,
		grpc.WaitForReady(true), grpc.MaxCallSendMsgSize(maxSendBytes), grpc.MaxCallRecvMsgSize(math.MaxInt32))
	return res, clientv3.ContextError(ctx, err)
}

// TxnVia is Txn through kv instead of the Store's connection, and so without failover.
// The embedded server uses it for transactions within its process.
func (s *Store) TxnVia(ctx context.Context, kv pb.KVClient, t registry.Txn) (registry.TxnResult, error) {
	if s.conns.closed() {
		return registry.TxnResult{}, registry.ErrStoreClosed
	}
	res, err := kv.Txn(ctx, txnRequest(t))
	if err != nil {
		return registry.TxnResult{}, s.txnError(ctx, t, s.explain(clientv3.ContextError(ctx, err)))
	}
	return s.checkedResult(ctx, t, res)
}

// txnRequest avoids clientv3's builders, which clone each condition up to four times by
// reflection. That would take a sixth of the CPU time of a daemon that commits offsets.
func txnRequest(t registry.Txn) *pb.TxnRequest {
	req := &pb.TxnRequest{Compare: make([]*pb.Compare, len(t.If)), Success: operations(t.Then), Failure: operations(t.Else)}
	compares := make([]pb.Compare, len(t.If))
	for i, c := range t.If {
		req.Compare[i] = &compares[i]
		setCondition(req.Compare[i], c)
	}
	return req
}

func setCondition(cmp *pb.Compare, c registry.Cond) {
	cmp.Result = [...]pb.Compare_CompareResult{
		registry.Equal: pb.Compare_EQUAL, registry.NotEqual: pb.Compare_NOT_EQUAL, registry.Less: pb.Compare_LESS, registry.Greater: pb.Compare_GREATER,
	}[c.Relation]
	cmp.Key, cmp.RangeEnd = keyRange(c.Key, c.Prefix)
	switch c.Field {
	case registry.FieldCreateRevision:
		cmp.Target, cmp.TargetUnion = pb.Compare_CREATE, &pb.Compare_CreateRevision{CreateRevision: c.Number}
	case registry.FieldModRevision:
		cmp.Target, cmp.TargetUnion = pb.Compare_MOD, &pb.Compare_ModRevision{ModRevision: c.Number}
	case registry.FieldLease:
		cmp.Target, cmp.TargetUnion = pb.Compare_LEASE, &pb.Compare_Lease{Lease: c.Number}
	case registry.FieldValue:
		cmp.Target, cmp.TargetUnion = pb.Compare_VALUE, &pb.Compare_Value{Value: c.Value}
	}
}

func operations(ops []registry.Op) []*pb.RequestOp {
	list, requests := make([]*pb.RequestOp, len(ops)), make([]pb.RequestOp, len(ops))
	for i, op := range ops {
		key, end := keyRange(op.Key, op.Prefix)
		list[i] = &requests[i]
		switch op.Kind {
		case registry.OpDelete:
			list[i].Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key, RangeEnd: end}}
		case registry.OpGet:
			get := &pb.RangeRequest{Key: key, RangeEnd: end}
			if op.Any {
				get.Limit, get.KeysOnly = 1, true
			}
			list[i].Request = &pb.RequestOp_RequestRange{RequestRange: get}
		case registry.OpTxn:
			list[i].Request = &pb.RequestOp_RequestTxn{RequestTxn: txnRequest(*op.Txn)}
		default:
			list[i].Request = &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: op.Value, Lease: int64(op.Lease)}}
		}
	}
	return list
}

// keyRange returns the bounds of one key, or of all keys with that prefix.
func keyRange(key string, prefix bool) (first, end []byte) {
	if !prefix {
		return []byte(key), nil
	}
	return []byte(max(key, "\x00")), []byte(registry.PrefixEnd(key)) // etcd refuses the empty key
}

func (s *Store) checkedResult(ctx context.Context, t registry.Txn, res *pb.TxnResponse) (registry.TxnResult, error) {
	if res.GetHeader() == nil || !answersAll(t, res) {
		return registry.TxnResult{}, s.txnError(ctx, t, errIncomplete)
	}
	return txnResult(res, res.Header.Revision), nil
}

// answersAll reports whether res has a result for each operation, which callers take by index.
func answersAll(t registry.Txn, res *pb.TxnResponse) bool {
	ops := t.Else
	if res.GetSucceeded() {
		ops = t.Then
	}
	return res != nil && slices.EqualFunc(ops, res.Responses, func(op registry.Op, r *pb.ResponseOp) bool {
		return op.Kind != registry.OpTxn || answersAll(*op.Txn, r.GetResponseTxn())
	})
}

// txnResult takes the revision from the outermost header: nested answers have none.
func txnResult(res *pb.TxnResponse, revision int64) registry.TxnResult {
	out := registry.TxnResult{Revision: revision, Succeeded: res.Succeeded}
	out.Items = slices.Grow(out.Items, len(res.Responses))
	for _, r := range res.Responses {
		var item registry.TxnItem
		switch {
		case r.GetResponseRange() != nil:
			item.KVs = convertKVs(r.GetResponseRange().Kvs)
		case r.GetResponseDeleteRange() != nil:
			item.Deleted = r.GetResponseDeleteRange().Deleted
		case r.GetResponseTxn() != nil:
			nested := txnResult(r.GetResponseTxn(), revision)
			item.Txn = &nested
		}
		out.Items = append(out.Items, item)
	}
	return out
}
