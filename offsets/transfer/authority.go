package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// permit returns the conditions under which op may change a group's offsets, or its refusal.
func (s Stores) permit(ctx context.Context, group string, op authority.Op, ignored ...authority.Cause) ([]registry.Cond, error) {
	f, err := keys.ReadAuthority(ctx, s.Registry, s.Root, group, op)
	if err != nil {
		return nil, err
	}
	return permit(f, op, ignored...)
}

// permit gives an objection the error that callers branch on.
func permit(f authority.Facts, op authority.Op, ignored ...authority.Cause) ([]registry.Cond, error) {
	conds, objection := f.Decide(op, ignored...)
	if objection == nil {
		return conds, nil
	}
	err := fmt.Errorf("%w: %w", ErrRefused, objection)
	switch objection.Cause {
	case authority.ByProtocol:
		err = fmt.Errorf("%w; %s", registry.ErrGroupProtocol, client.StopAdvice)
	case authority.ByMembers:
		err = fmt.Errorf("%w, who would overwrite it: %s in group %s; stop them first", ErrLive, safetext.List(f.Members, 3), f.Group)
	case authority.ByReaders:
		err = fmt.Errorf("%w: %w: %w", ErrRefused, ErrUnregistered, objection)
	}
	return nil, fmt.Errorf("cannot change the offsets of group %s: %w", f.Group, err)
}

// explain returns why the conditions of permit have failed, or else the error otherwise.
func (s Stores) explain(ctx context.Context, group string, op authority.Op, otherwise error) error {
	_, err := s.permit(ctx, group, op, authority.ByReaders)
	return cmp.Or(err, fmt.Errorf("change the offsets of group %s: %w", group, otherwise))
}

var errUsed = errors.New("somebody has committed meanwhile; check the offsets, and run it again")

func outdatedText(group string) string {
	return "the old ZooKeeper has group " + safetext.Name(group) + ", so its offsets in the registry may be out of date"
}
