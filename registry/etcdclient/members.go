package etcdclient

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/muster-io/muster/internal/base/pause"
)

// ErrNeededForQuorum means that etcd would have no quorum without a member.
var ErrNeededForQuorum = errors.New("the members that remain would have no quorum")

// settleLimit exceeds the 5 s for which a member must have been connected before etcd counts on it.
const settleLimit = 8 * time.Second

// RemoveMember removes a member from etcd's cluster, unless that fails with [ErrNeededForQuorum].
func (s *Store) RemoveMember(ctx context.Context, id uint64) error {
	settling, cancel := context.WithTimeout(ctx, settleLimit)
	defer cancel()
	for {
		var refused bool
		err := s.call(ctx, again, func(ctx context.Context, c *conn) error {
			_, err := c.client.MemberRemove(ctx, id)
			refused = errors.Is(err, rpctypes.ErrUnhealthy) || errors.Is(err, rpctypes.ErrMemberNotEnoughStarted)
			if refused || errors.Is(err, rpctypes.ErrMemberNotFound) { // an earlier attempt may have removed it
				return nil
			}
			return err
		})
		if refused && pause.Sleep(settling, time.Second) {
			continue
		}
		if refused {
			err = ErrNeededForQuorum
		}
		if err != nil {
			return fmt.Errorf("remove member %x of etcd: %w", id, err)
		}
		return nil
	}
}
