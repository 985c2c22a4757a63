package transfer_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// What lines become: written under the home of the topic here, whatever it was there;
// an equal one is left, a larger one kept.
func TestImport(t *testing.T) {
	w := newWorld(t)
	w.commit("g", partition(2, 1), "200")
	in := transfer.Import{Lines: lines(t, "/consumers/g/offsets/orders/7-0:0\n/consumers/g/offsets/orders/1:150\n/consumers/h/offsets/orders/2:9\n")}
	told := func() string {
		t.Helper()
		got, err := w.Import(t.Context(), in)
		if err != nil {
			t.Fatal(err)
		}
		var list []string
		for _, r := range got {
			list = append(list, strings.TrimSpace(fmt.Sprintf("%s/%d %s %s", r.Group, r.Partition, r.Action, r.Why)))
		}
		return strings.Join(list, ", ")
	}
	in.DryRun = true
	before := w.st.Revision()
	if got := told(); got != "g/0 written, g/1 kept 200 >= 150, h/2 written" || w.st.Revision() != before {
		t.Errorf("dry: %s, at revision %d after %d", got, w.st.Revision(), before)
	}
	in.DryRun = false
	if got := told(); got != "g/0 written, g/1 kept 200 >= 150, h/2 written" || w.orders("g") != "0 200 none" || w.orders("h") != "none none 9" {
		t.Errorf("%s: %s, %s", got, w.orders("g"), w.orders("h"))
	}
	if got := told(); got != "g/0 unchanged, g/1 kept 200 >= 150, h/2 unchanged" {
		t.Errorf("again: %s", got)
	}
	in.Backwards = true
	if got := told(); got != "g/0 unchanged, g/1 written, h/2 unchanged" || w.orders("g") != "0 150 none" {
		t.Errorf("backwards: %s: %s", got, w.orders("g"))
	}
}

func TestUnreadableTopicIsNotMissing(t *testing.T) {
	t.Parallel()
	const good = "/consumers/g/offsets/orders/0:1\n"
	for _, missing := range []transfer.Missing{transfer.MissingRefused, transfer.MissingSkipped, transfer.MissingCreated} {
		w := newWorld(t)
		w.put(root.Topic("broken"), "{")
		before := w.st.Revision()
		_, err := w.Import(t.Context(), transfer.Import{Lines: lines(t, good+"/consumers/g/offsets/broken/0:5\n"), Missing: missing})
		if !errors.Is(err, registry.ErrRecord) || !strings.Contains(err.Error(), "topic broken") || w.st.Revision() != before {
			t.Errorf("choice %d: %v, after %d writes", missing, err, w.st.Revision()-before)
		}
		_, err = w.Import(t.Context(), transfer.Import{Lines: lines(t, good), Missing: missing})
		if err != nil || w.orders("g") != "1 none none" {
			t.Errorf("choice %d, without a line of that topic: %v: %s", missing, err, w.orders("g"))
		}
	}
}

// Nothing at all is written if a line is refused.
func TestImportRefusesAsAWhole(t *testing.T) {
	w := newWorld(t)
	w.join("live", "c1")
	const good = "/consumers/g/offsets/orders/0:1\n"
	for text, want := range map[string]struct {
		is   error
		says string
	}{
		good + "/consumers/g/offsets/gone/0:1\n":      {transfer.ErrRefused, "line 2: topic gone does not exist"},
		good + "/consumers/g/offsets/orders/3:1\n":    {transfer.ErrRefused, "line 2: topic orders has 3 partitions"},
		good + "/consumers/g/offsets/orders/0:2\n":    {transfer.ErrRefused, "line 2: group g orders:0 is 2, and 1 in line 1"},
		good + "/consumers/live/offsets/orders/0:2\n": {transfer.ErrLive, "c1 in group live"},
	} {
		before := w.st.Revision()
		_, err := w.Import(t.Context(), transfer.Import{Lines: lines(t, text)})
		if !errors.Is(err, want.is) || !strings.Contains(err.Error(), want.says) {
			t.Errorf("%q: %v", text, err)
		}
		if w.st.Revision() != before {
			t.Errorf("%q: something was written", text)
		}
	}
	before := w.st.Revision()
	in := transfer.Import{Lines: lines(t, good+"/consumers/g/offsets/orders/3:1\n/consumers/g/offsets/made/0:1\n"), Missing: transfer.MissingCreated}
	if _, err := w.Import(t.Context(), in); !errors.Is(err, transfer.ErrRefused) || w.st.Revision() != before {
		t.Errorf("a topic that has too few partitions: %v", err)
	}
	in = transfer.Import{Lines: lines(t, good+"/consumers/g/offsets/gone/0:1\n"), Missing: transfer.MissingSkipped}
	got, err := w.Import(t.Context(), in)
	if err != nil || len(got) != 2 || w.orders("g") != "1 none none" {
		t.Errorf("skipped: %v, %v: %s", got, err, w.orders("g"))
	}
}

// Missing topics are created with as many partitions as the source has, or the lines need.
func TestImportCreatesTopics(t *testing.T) {
	w := newWorld(t)
	w.putUnder(root.Broker(4), `{"version":1,"host":"a","port":1,"jmx_port":-1,"timestamp":"1"}`, w.lease())
	in := transfer.Import{Lines: lines(t, "/consumers/g/offsets/a/2:5\n/consumers/g/offsets/b/0:6\n"), Missing: transfer.MissingCreated,
		Partitions: map[string]int32{"b": 8}, DryRun: true}
	before := w.st.Revision()
	if got, err := w.Import(t.Context(), in); err != nil || len(got) != 2 || w.st.Revision() != before {
		t.Fatalf("dry: %v, %v", got, err)
	}
	in.DryRun = false
	if _, err := w.Import(t.Context(), in); err != nil {
		t.Fatal(err)
	}
	for topic, want := range map[string]int{"a": 3, "b": 8} {
		kv, _, err := registry.GetKey(t.Context(), w.st, root.Topic(topic))
		if err != nil || kv == nil {
			t.Fatalf("%s: %v", topic, err)
		}
		if _, rec, _, err := root.ParseTopic(*kv); err != nil || len(rec.Partitions) != want {
			t.Errorf("%s: %v, %v", topic, rec, err)
		}
	}
	paths := root.Group("g")
	if a, b := w.get(paths.Offset(registry.Partition{Topic: "a", Home: 4, Number: 2})), w.get(paths.Offset(registry.Partition{Topic: "b", Home: 4})); a != "5" || b != "6" {
		t.Errorf("offsets %s, %s", a, b)
	}
}

// More offsets than fit into a transaction, of more groups than are looked at one by one.
func TestImportMany(t *testing.T) {
	w := newWorld(t)
	var topic, text strings.Builder
	for n := range 400 {
		fmt.Fprintf(&topic, `,"%d":[1]`, n)
		for _, g := range []string{"a", "b"} {
			fmt.Fprintf(&text, "/consumers/%s/offsets/big/%d:%d\n", g, n, n)
		}
	}
	for g := range 60 {
		fmt.Fprintf(&text, "/consumers/g%d/offsets/orders/1:%d\n", g, g)
	}
	w.put(root.Topic("big"), `{"version":1,"partitions":{`+topic.String()[1:]+`}}`)
	last := 0
	got, err := w.Import(t.Context(), transfer.Import{Lines: lines(t, text.String()), Progress: func(n int) { last = n }})
	if err != nil || len(got) != 860 || last != 860 {
		t.Fatalf("%d lines, %d told of, %v", len(got), last, err)
	}
	back, bad, err := w.Export(t.Context(), transfer.Which{Registry: true})
	if err != nil || len(bad) > 0 || len(back) != 860 {
		t.Errorf("exported %d, %v, %v", len(back), bad, err)
	}
}

func TestDelete(t *testing.T) {
	w := newWorld(t)
	for n, home := range []int32{1, 2, 1} {
		w.commit("g", partition(home, int32(n)), "5")
		w.commit("live", partition(home, int32(n)), "5")
	}
	w.join("live", "c1")
	from := transfer.Which{Registry: true}
	if _, err := w.Delete(t.Context(), transfer.Deletion{Group: "live", From: from}); !errors.Is(err, transfer.ErrLive) || w.orders("live") != "5 5 5" {
		t.Errorf("a living group: %v: %s", err, w.orders("live"))
	}
	some := []transfer.Selection{{Topic: "orders", Numbers: []int32{1}}, {Topic: "typo"}}
	if d, err := w.Delete(t.Context(), transfer.Deletion{Group: "g", From: from, Only: some}); err != nil || *d.Registry != 1 || fmt.Sprint(d.Unmatched) != "[typo]" || w.orders("g") != "5 none 5" {
		t.Errorf("one: %+v, %v: %s", d, err, w.orders("g"))
	}
	if d, err := w.Delete(t.Context(), transfer.Deletion{Group: "g", From: from}); err != nil || *d.Registry != 2 || w.orders("g") != "none none none" {
		t.Errorf("all: %+v, %v: %s", d, err, w.orders("g"))
	}
	for _, group := range []string{"g", "nosuch"} {
		if _, err := w.Delete(t.Context(), transfer.Deletion{Group: group, From: from}); !errors.Is(err, transfer.ErrNotFound) {
			t.Errorf("%s: %v", group, err)
		}
	}
}

func TestDeleteOfATopicThatARunningGroupDoesNotRead(t *testing.T) {
	for registration, deletes := range map[string]bool{
		`{"version":1,"subscription":{"other":1},"pattern":"static","timestamp":"1"}`:     true,
		`{"version":1,"subscription":{"ot.*":1},"pattern":"white_list","timestamp":"1"}`:  true,
		`{"version":1,"subscription":{"or.*":1},"pattern":"black_list","timestamp":"1"}`:  true,
		`{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`:    false,
		`{"version":1,"subscription":{"or.*":1},"pattern":"white_list","timestamp":"1"}`:  false,
		`{"version":1,"subscription":{"other":1},"pattern":"black_list","timestamp":"1"}`: false,
		`{}`: false,
		`{"`: false,
	} {
		w, co := newTwo(t)
		w.commit("g", partition(1, 0), "5")
		co.groups["g"] = map[registry.TopicPartition]int64{{Topic: "orders"}: 5}
		w.putUnder(root.Group("g").ID("c1"), registration, w.lease())
		_, err := w.Delete(t.Context(), transfer.Deletion{Group: "g", From: transfer.Which{Registry: true, Topic: true}, Only: []transfer.Selection{{Topic: "orders"}}})
		if got := w.both(co); deletes && (err != nil || got != "none none") || !deletes && (!errors.Is(err, transfer.ErrLive) || got != "5 5") {
			t.Errorf("%s: %s are left; %v", registration, got, err)
		}
	}
}

func TestMisspelledRootIsRefused(t *testing.T) {
	s, from := transfer.Stores{Registry: memory.New(), Root: "/r/"}, transfer.Which{Registry: true}
	errs := map[string]error{}
	_, _, errs["Export"] = s.Export(t.Context(), from)
	_, _, errs["Show"] = s.Show(t.Context(), "g")
	_, _, errs["PlanReset"] = s.PlanReset(t.Context(), transfer.Reset{Group: "g"}, nil)
	_, errs["Delete"] = s.Delete(t.Context(), transfer.Deletion{Group: "g", From: from})
	_, errs["Import"] = s.Import(t.Context(), transfer.Import{Lines: []transfer.Line{{Group: "g", Topic: "t"}}})
	for call, err := range errs {
		if !strings.Contains(fmt.Sprint(err), "misspelled") {
			t.Errorf("%s: got %v", call, err)
		}
	}
}
