package offsetroute

import (
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// The old key would count in place of the acknowledged commit.
func TestCommitFailsIfItsKeyCannotBeReplaced(t *testing.T) {
	r := route(t)
	r.put(registry.Root("").Group("g").Offset(registry.Partition{Topic: "t", Home: 9}), "9")
	r.topic.unread = kerr.TopicAuthorizationFailed
	if err := r.commits("", 5, offsets.Fence{}); !errors.Is(err, kerr.CoordinatorNotAvailable) {
		t.Errorf("got %v, want an error that the client retries", err)
	}
}

func TestPausedGroupsAreForgotten(t *testing.T) {
	var p pausedGroups
	now := time.Now()
	p.add("g", now)
	if !p.has("g", now.Add(topicPause-1)) || p.has("h", now) || p.has("g", now.Add(topicPause)) {
		t.Error("a group is not paused for exactly topicPause")
	}
	if p.has("h", now.Add(2*topicPause)); len(p.until) > 0 {
		t.Errorf("%v is left", p.until)
	}
}
