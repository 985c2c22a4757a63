package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/wire"
)

// ConsumerGroupDescribe (key 69): describes groups of KIP-848. There are none, so every
// group gets GROUP_ID_NOT_FOUND, on which tools ask again with DescribeGroups.
//
// Versions:
//
//	0    state, epochs and members
//	1    the type of each member
const consumerGroupDescribeMax = 1

func registerConsumerGroupDescribe(srv *wire.Server) {
	srv.Register(int16(kmsg.ConsumerGroupDescribe), 0, consumerGroupDescribeMax, consumerGroupDescribe)
}

func consumerGroupDescribe(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ConsumerGroupDescribeRequest)
	return func(context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrConsumerGroupDescribeResponse()
		resp.Groups = make([]kmsg.ConsumerGroupDescribeResponseGroup, len(req.Groups))
		for i, name := range req.Groups {
			out := &resp.Groups[i]
			out.Default()
			out.Group, out.ErrorCode = name, kerr.GroupIDNotFound.Code
			if name == "" {
				out.ErrorCode = kerr.InvalidGroupID.Code
			}
		}
		return resp, nil
	}
}
