package api_test

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/api"
)

// fixedShareGroups answers every request with err, which may be nil.
type fixedShareGroups struct{ err error }

func (f fixedShareGroups) ShareGroupHeartbeat(*kmsg.ShareGroupHeartbeatRequest, string, string, string) func(context.Context) (kmsg.Response, error) {
	return func(context.Context) (kmsg.Response, error) { return &kmsg.ShareGroupHeartbeatResponse{}, f.err }
}

func (f fixedShareGroups) DescribeShareGroups(_ context.Context, names []string) ([]kmsg.ShareGroupDescribeResponseGroup, []error) {
	return make([]kmsg.ShareGroupDescribeResponseGroup, len(names)), slices.Repeat([]error{f.err}, len(names))
}

func (f fixedShareGroups) SharePartitions(context.Context, string) ([]*api.ShareOffset, error) {
	return nil, f.err
}

func (fixedShareGroups) ReadShareOffsets(context.Context, string, []*api.ShareOffset, int) {}

func (f fixedShareGroups) AlterShareOffsets(context.Context, string, []*api.ShareOffset) error {
	return f.err
}

func (f fixedShareGroups) DeleteShareOffsets(context.Context, string, []string) (map[string]error, error) {
	return nil, f.err
}
