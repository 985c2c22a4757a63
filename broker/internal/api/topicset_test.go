package api

import (
	"testing"

	"github.com/google/uuid"
)

func TestTopicsByID(t *testing.T) {
	first := TopicSet{}.Change([]Topic{{Name: "new"}, {Name: "a", ID: uuid.UUID{1}}, {Name: "b", ID: uuid.UUID{2}}, {Name: "copy", ID: uuid.UUID{2}}}, nil)
	second := first.Change([]Topic{{Name: "a", ID: uuid.UUID{3}}}, []string{"copy"})
	for set, names := range map[TopicSet][4]string{{}: {}, first: {1: "a", 2: "copy"}, second: {2: "b", 3: "a"}} {
		for id, want := range names {
			if got, ok := set.ByID(uuid.UUID{byte(id)}); got.Name != want || ok != (want != "") {
				t.Errorf("id %d among %d topics is %q (%t), want %q", id, set.Len(), got.Name, ok, want)
			}
		}
	}
}
