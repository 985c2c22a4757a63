//go:build integration

package api_test

import (
	"testing"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/access"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
)

// Otherwise the error would tell a client without rights which topics exist.
func TestOnlyAClientThatSeesATopicLearnsThatItHasAnotherID(t *testing.T) {
	t.Parallel()
	g := startGuarded(t, false)
	topic := kmsg.OffsetFetchRequestGroupTopic{Topic: g.at.Topic, Partitions: []int32{0}}
	kafkaclient.SetTopicID(&topic.UnknownTags, uuid.New())
	fetch := &kmsg.OffsetFetchRequest{Version: 8, Groups: []kmsg.OffsetFetchRequestGroup{{Group: g.at.Group, Topics: []kmsg.OffsetFetchRequestGroupTopic{topic}}}}

	g.admin.SetACLs(allow(access.All, access.Group(g.at.Group)))
	wantCodes(t, "without the right", g.user.Ask(fetch), 29)
	g.admin.AddACLs(allow(access.Describe, access.Topic(g.at.Topic)))
	wantCodes(t, "with it", g.user.Ask(fetch), 100)
}
