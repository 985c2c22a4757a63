package holds

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
)

const (
	minSessionSetting = "group.min.session.timeout.ms"
	maxSessionSetting = "group.max.session.timeout.ms"
	// guessesPerJoin bounds the refusals that one action costs Kafka. The next action goes on from there.
	guessesPerJoin = 50
)

var errNoSession = fmt.Errorf("found no session timeout between Kafka's %s and %s; let them allow %d: %w",
	minSessionSetting, maxSessionSetting, sessionTimeout.Milliseconds(), kerr.InvalidSessionTimeout)

// sendJoin sends a join with a session timeout that the group's coordinator allows, and leaves that
// timeout in req. A refusal changes nothing in Kafka, and does not say which bound was missed.
func (h *Holds) sendJoin(ctx context.Context, c *upstream.Client, g *group, req *kmsg.JoinGroupRequest) (*kmsg.JoinGroupResponse, error) {
	session := cmp.Or(time.Duration(h.session.Load()), sessionTimeout)
	for attempt := range guessesPerJoin {
		if attempt == 1 {
			session = h.describeSession(ctx, c, g)
		} else if attempt > 1 {
			session = guessSession(g.guesses)
			g.guesses++
		}
		req.SessionTimeoutMillis = int32(session.Milliseconds())
		resp, err := send[*kmsg.JoinGroupResponse](ctx, h, c, g, req)
		if err == nil && resp.ErrorCode == kerr.MemberIDRequired.Code { // Apache Kafka spares a static member this round
			req.MemberID = resp.MemberID
			resp, err = send[*kmsg.JoinGroupResponse](ctx, h, c, g, req)
		}
		if err != nil {
			return nil, err
		}
		switch err := kerr.ErrorForCode(resp.ErrorCode); err {
		case kerr.InvalidSessionTimeout:
		case nil:
			g.guesses = 0
			h.session.Store(int64(session))
			return resp, nil
		case kerr.InconsistentGroupProtocol, kerr.GroupIDNotFound:
			return nil, fmt.Errorf("a group of another kind has the name, such as a share group, or its clients have another assignor: %w", err)
		default:
			return nil, err
		}
	}
	return nil, errNoSession
}

// describeSession returns sessionTimeout, moved within those bounds that the coordinator tells.
func (h *Holds) describeSession(ctx context.Context, c *upstream.Client, g *group) time.Duration {
	session := sessionTimeout
	resp, err := send[*kmsg.DescribeConfigsResponse](ctx, h, c, g, &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeBroker,
		ResourceName: fmt.Sprint(g.coordinator),
		ConfigNames:  []string{minSessionSetting, maxSessionSetting},
	}}})
	if err != nil || len(resp.Resources) != 1 {
		return session
	}
	for _, setting := range resp.Resources[0].Configs {
		ms, err := strconv.ParseInt(*cmp.Or(setting.Value, new("")), 10, 32)
		switch bound := time.Duration(ms) * time.Millisecond; {
		case err != nil:
		case setting.Name == minSessionSetting:
			session = max(session, bound)
		case setting.Name == maxSessionSetting:
			session = min(session, bound)
		}
	}
	return session
}

// guessSession returns the nth timeout to try at a Kafka that does not tell its bounds: first the
// usual ones, then every second up to five minutes, and then all over again.
func guessSession(n int) time.Duration {
	seconds := []int{45, 30, 90, 120, 20, 15, 10, 180, 300, 600, 900, 1200, 1800, 3600, 6}
	for s := 1; s < 300; s++ {
		seconds = append(seconds, s)
	}
	slices.Reverse(seconds[slices.Index(seconds, 1):slices.Index(seconds, 60)]) // of the short ones, the longest is safest
	return time.Duration(seconds[n%len(seconds)]) * time.Second
}
