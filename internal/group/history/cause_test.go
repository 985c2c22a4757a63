package history

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
)

func known(ids ...string) Names {
	names := Names{}
	for _, id := range ids {
		names.Add(id)
	}
	return names
}

// Released members write only a reason.
func TestReasonsOfOlderMembers(t *testing.T) {
	long := strings.Repeat("x", 70)
	names := known("a"+long, long+"1", long+"2", "a\nb", "x; y", "member m")
	for reason, want := range map[string]string{
		"":                                  "",
		"joined":                            "me joined",
		"leaving":                           "me left",
		"member b joined":                   "b joined",
		"member b left":                     "b is gone",
		"b left":                            "b left",
		"members b and c left":              "b and c are gone",
		"b, c and 3 more joined":            "b, c and 3 more joined",
		"joined; member b joined; joined":   "me and b joined",
		"member b changed its subscription": "b changed its subscription",
		"the owner key of b-0 was deleted":  "its owner let go of it",
		"owner b-0 is gone":                 "its owner let go of it",
		"b is gone; topic t was deleted and created again; and 2 more": "b is gone; topic t was deleted and created again; and 2 more",
		"b died (its session ended); c died (its session ended)":       "b died (its session ended); c died (its session ended)",
		short("a"+long) + " joined":                                    "a" + long + " joined",
		short(long+"1") + " joined":                                    short(long+"1") + " joined", // it could be either
		short("a\nb") + " joined":                                      `a\nb joined`,
		"R and D is gone":                                              "R and D is gone",
		"b is gone; R and D is gone":                                   "b and R and D are gone",
		"member R and D left":                                          "R and D is gone",
		"member m joined":                                              "member m joined",
	} {
		if got := Format(Read(registry.HistoryRecord{Member: "me", Reason: reason}, names)); got != want {
			t.Errorf("%q reads %q, want %q", reason, got, want)
		}
	}
	if got := Read(registry.HistoryRecord{Member: "me", Reason: "x; y is gone"}, names); !slices.EqualFunc(got, Of("x; y", Gone), Equal) {
		t.Errorf("a known id is split: %+v", got)
	}
}

// Each reason here is what f773cf7 writes for these causes, and all that it reads of them.
func TestStoredEntries(t *testing.T) {
	long := strings.Repeat("x", 70)
	for _, c := range []struct {
		lists          [][]Cause
		reason, causes string
	}{
		{[][]Cause{Of("me", Joined)}, "joined", `{"event":"joined","member":"me"}`},
		{[][]Cause{Of("me", Left)}, "leaving", `{"event":"left","member":"me"}`},
		{[][]Cause{Of("R and D", Gone)}, "R and D is gone", `{"event":"gone","member":"R and D"}`},
		{[][]Cause{Of(long, Gone)}, long[:61] + "… is gone", `{"event":"gone","member":"` + long + `"}`},
		{[][]Cause{Of("a", Gone), Of("b", Gone)}, "a is gone; b is gone", `{"event":"gone","member":"a"},{"event":"gone","member":"b"}`},
		{[][]Cause{OfAll([]string{"a", "b", "c"}, Joined)}, "a, b and 1 more joined",
			`{"event":"joined","member":"a"},{"event":"joined","member":"b"},{"event":"joined","more":1}`},
		{[][]Cause{AboutAll(TopicCreated, []string{"t", "u", "v"}), About(TopicCreated, "w")}, "topics t, u and 1 more were created; topic w was created",
			`{"event":"topic_created","names":["t","u"],"more":1},{"event":"topic_created","names":["w"]}`},
		{[][]Cause{{{Event: TopicResized, Names: []string{"t"}, Partitions: 8, Had: 4}, {Event: TopicResized, More: 1}}},
			"topic t has 8 partitions, had 4; 1 more topics have other partitions",
			`{"event":"topic_resized","names":["t"],"partitions":8,"had":4},{"event":"topic_resized","more":1}`},
		{[][]Cause{About(KeyDeleted)}, "owner key was deleted", `{"event":"key_deleted"}`},
	} {
		rec := registry.HistoryRecord{Member: "me", Action: registry.ActionClaimed}
		rec.Causes, rec.Reason = Join("me", c.lists)
		want := fmt.Sprintf(`{"version":1,"timestamp":"7","member":"me","action":"claimed","reason":%q,"causes":[%s],"strategy":""}`, c.reason, c.causes)
		if got := string(Encode(rec, 7)); got != want {
			t.Errorf("stored\n%s\nwant\n%s", got, want)
		}
		older := registry.HistoryRecord{Member: "me", Reason: c.reason}
		if got, want := Format(Read(rec, nil)), Format(Read(older, known(long))); got != want {
			t.Errorf("the causes read %q, the reason reads %q", got, want)
		}
	}
}

func TestZooKeeperReasonHasWholeNames(t *testing.T) {
	long := strings.Repeat("x", 70)
	if got := ZooKeeperReason("me", Of(long, Gone)); got != long+" is gone" {
		t.Error(got)
	}
}

func TestUnknownCausesGiveWayToTheReason(t *testing.T) {
	for _, causes := range []string{`[]`, `[{}]`, `[{"event":"later"}]`, `[{"event":"gone"}]`, `[{"event":"topic_created","more":-1}]`} {
		rec := registry.HistoryRecord{Member: "me", Reason: "something new"}
		if err := json.Unmarshal([]byte(causes), &rec.Causes); err != nil {
			t.Fatal(err)
		}
		if got := Format(Read(rec, nil)); got != rec.Reason {
			t.Errorf("%s reads %q", causes, got)
		}
	}
}

// However many members and topics change, and whatever their names, an entry stays small
// and a reader that knows the ids gets the causes back.
func TestCausesAreBounded(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		names := Names{}
		prefix := strings.Repeat([]string{"x", "ü", "; ", "\x01"}[r.IntN(4)], []int{0, 0, 20, 60, 2000}[r.IntN(5)])
		some := func() (ids []string) {
			for _, i := range r.Perm(9)[:r.IntN(5)] {
				ids = append(ids, fmt.Sprint(prefix, i))
				names.Add(ids[len(ids)-1])
			}
			return ids
		}
		var lists [][]Cause
		for range 3 {
			lists = append(lists, Limit(slices.Concat(OfAll(some(), Gone), OfAll(some(), Joined), AboutAll(SubscriptionChanged, some()), About(Fenced))))
		}
		rec := registry.HistoryRecord{Member: "me", Action: registry.ActionClaimed}
		rec.Causes, rec.Reason = Join("me", lists)
		value := Encode(rec, 1)
		back, err := registry.ParseHistory(registry.KV{Value: value})
		if err != nil || len(back.Causes) > 32 || len(value) > 2<<10 && !strings.Contains(prefix, "\x01") || len(value) > 6<<10 {
			t.Fatalf("%d causes in %d bytes, error %v: %s", len(back.Causes), len(value), err, value)
		}
		if got := Read(back, names); !slices.EqualFunc(got, rec.Causes, Equal) {
			t.Fatalf("read %+v, wrote %+v", got, rec.Causes)
		}
	}
}
