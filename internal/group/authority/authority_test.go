package authority

import (
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/pages"
	"github.com/muster-io/muster/registry"
)

// opNames has the manual's name of each operation, in the order of their bits.
var opNames = []string{"reset", "import", "import backwards", "delete offsets", "delete in the registry", "delete the group",
	"a Kafka client's deletion", "delete another's offset node", "migrate", "advance", "rollback to `dual`", "rollback to `registry`",
	"migrate to a name", "release", "release for a recommit", "take", "return", "return for a stray", "join", "a Kafka client's join",
	"commit without membership", "hold", "hold for a Kafka client's join", "read"}

func (op Op) names() string {
	var names []string
	for i, name := range opNames {
		if op&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

func TestGeneratedTable(t *testing.T) {
	table := [][]string{{"if", "these are refused", "these wait"}}
	var decided Op
	for _, r := range rows {
		if r.when == "" {
			continue
		}
		decided |= r.refuse | r.wait
		if last := table[len(table)-1]; last[0] == r.when {
			last[1] += ", " + r.refuse.names()
		} else {
			table = append(table, []string{r.when, r.refuse.names(), (r.wait &^ Read).names()})
		}
	}
	if decided != allOps || allOps != 1<<len(opNames)-1 {
		t.Errorf("an operation lacks a name or a row: %b", allOps&^decided)
	}
	text := pages.Table(table)
	for _, w := range waivers {
		text = strings.TrimRight(text, "\n") + "\n\nIf " + w.when + ", the table does not apply to " + w.ops.names() + ".\n"
	}
	pages.Section(t, "internal/group/authority/testdata/rules.txt", "who has a group", text)
}

// everyFacts returns Facts with each combination of the conditions that rows test, and the answer "none" to each question.
func everyFacts() []Facts {
	list := []Facts{{KafkaMembers: Answered[[]string](nil), Upstream: Answered("")}}
	for _, set := range []func(*Facts){
		func(f *Facts) { f.InZooKeeper = true },
		func(f *Facts) { f.Returned = true },
		func(f *Facts) { f.OldConsumers = 1 },
		func(f *Facts) { f.Wanted = true },
		func(f *Facts) { f.Migrating = true },
		func(f *Facts) { f.Dual = true },
		func(f *Facts) { f.Members = []string{"m"} },
		func(f *Facts) { f.Stubborn = true },
		func(f *Facts) { f.Owned = true },
		func(f *Facts) { f.KafkaGroup = true },
		func(f *Facts) { f.Mixed = true },
		func(f *Facts) { f.Reader = "a job" },
		func(f *Facts) { f.Exclusive = true },
		func(f *Facts) { f.Held = true },
	} {
		for _, f := range list {
			set(&f)
			list = append(list, f)
		}
	}
	return list
}

// An operation needs an answer if that answer can change whether one of its rows holds.
func TestNoOperationIsDecidedWithoutTheAnswersThatItNeeds(t *testing.T) {
	all := everyFacts()
	for name, c := range map[string]struct{ answer, forget func(*Facts) }{
		"KafkaMembers": {func(f *Facts) { f.KafkaMembers = Answered([]string{"kcat"}) }, func(f *Facts) { f.KafkaMembers = Answer[[]string]{} }},
		"Upstream":     {func(f *Facts) { f.Upstream = Answered("kcat") }, func(f *Facts) { f.Upstream = Answer[string]{} }},
	} {
		var needs Op
		for _, none := range all {
			some := none
			c.answer(&some)
			for _, r := range rows {
				if r.holds(none) != r.holds(some) {
					needs |= r.refuse | r.wait
				}
			}
			for _, w := range waivers {
				if w.holds(none) != w.holds(some) {
					needs |= w.ops
				}
			}
		}
		idle, unasked := all[0], all[0]
		c.forget(&unasked)
		for op := Op(1); op < allOps; op <<= 1 {
			_, o := unasked.Decide(op)
			refused := o != nil && o.Cause == ByUnasked && !o.Wait
			if needed := needs&op != 0; refused != needed || unasked.Allows(op) == needed {
				t.Errorf("%s without %s: the objection is %v, and its rows need that fact: %t", op.names(), name, o, needed)
			}
			if !idle.Allows(op) {
				t.Errorf("%s is refused although each answer is none", op.names())
			}
		}
	}
}

// The cut-over asks about its own rows before the coordinator or Kafka has been asked.
func TestOneCauseNeedsNoOtherFacts(t *testing.T) {
	for _, op := range []Op{Release, Migrate} {
		if (Facts{}).ObjectsBy(ByCutover, op) || !(Facts{InZooKeeper: true}).ObjectsBy(ByCutover, op) {
			t.Errorf("the cut-over's objection to %s does not follow the group's side", op.names())
		}
	}
}

func TestEachKindOfDeletion(t *testing.T) {
	one := []string{"m"}
	guards := map[Cause][]registry.Cond{}
	for _, cause := range []Cause{ByCutover, ByProtocol, ByMembers, ByReaders, ByPhase} {
		guards[cause] = []registry.Cond{registry.Absent(string(cause))}
	}
	ops := [...]Op{Delete, DeleteGroup, DeleteByRequest, DeleteNode}
	// An outcome is the cause of the refusal, or the causes whose guards the transaction gets.
	const ofOffsets, ofGroup, ofRequest, ofNode = "if cutover members protocol readers", "if cutover members readers", "if cutover readers", "if readers"
	for name, c := range map[string]struct {
		facts Facts
		want  [len(ops)]string
	}{
		"an idle group":        {Facts{}, [...]string{ofOffsets, ofGroup, ofRequest, ofNode}},
		"a protocol key":       {Facts{KafkaGroup: true}, [...]string{"protocol", ofGroup, ofRequest, ofNode}},
		"members":              {Facts{Members: one}, [...]string{"members", "members", "if", ofNode}},
		"a reader":             {Facts{Reader: "a job"}, [...]string{"readers", "readers", "readers", "readers"}},
		"members and a reader": {Facts{Members: one, Reader: "a job"}, [...]string{"members", "members", "if", "readers"}},
		"members that wait":    {Facts{Members: one, InZooKeeper: true}, [...]string{"cutover", "cutover", "cutover", ofNode}},
	} {
		c.facts.Guards = guards
		for i, op := range ops {
			conds, o := c.facts.Decide(op)
			words := []string{"if"}
			for _, cond := range conds {
				words = append(words, cond.Key)
			}
			slices.Sort(words[1:])
			got := strings.Join(words, " ")
			if o != nil {
				got = string(o.Cause)
			}
			if got != c.want[i] || c.facts.Allows(op) != (o == nil) {
				t.Errorf("%s, with %s: got %q, want %q", op.names(), name, got, c.want[i])
			}
		}
	}
}

func TestNoHoldForAJoinThatMembersKeepOut(t *testing.T) {
	one := []string{"m"}
	for _, f := range []Facts{{}, {Members: one, Dual: true}, {Members: one, Mixed: true}} {
		if !f.Allows(HoldForJoin) {
			t.Errorf("no hold with %+v", f)
		}
	}
	for _, f := range []Facts{{Members: one}, {Members: one, Migrating: true}} {
		if f.Allows(HoldForJoin) {
			t.Errorf("a hold with %+v", f)
		}
	}
}

func TestDecide(t *testing.T) {
	side, members := registry.Absent("record"), registry.Absent("ids")
	f := Facts{Group: "{reader} x", Reader: "a job", Guards: map[Cause][]registry.Cond{ByCutover: {side}, ByMembers: {members}}}
	if _, o := f.Decide(Reset); o == nil || o.Cause != ByReaders {
		t.Errorf("a reset beside a reader: %v", o)
	}
	if conds, o := f.Decide(Reset, ByReaders); o != nil || len(conds) != 1 || conds[0].Key != side.Key {
		t.Errorf("a forced reset: %v, %v", conds, o)
	}
	f.InZooKeeper = true
	if _, o := f.Decide(Commit); o == nil || !o.Wait || !strings.HasSuffix(o.Text, "take '{reader} x'") {
		t.Errorf("a commit to an idle group: %+v", o)
	}
	f.OldConsumers = 1
	if _, o := f.Decide(Commit); o == nil || o.Wait {
		t.Errorf("a commit to a group that runs in ZooKeeper: %+v", o)
	}
}

func TestSummary(t *testing.T) {
	one := []string{"m"}
	for want, f := range map[string]Facts{
		"nobody":                    {},
		"the old ZooKeeper":         {InZooKeeper: true, Members: one},
		"Muster, with 1 member":     {Members: one, Upstream: Answered("kcat"), Held: true},
		"Muster, with a reader":     {Reader: "a job"},
		"Muster, which still holds": {Held: true, Upstream: Answered("kcat")},
		"Kafka":                     {Members: one, Migrating: true, Upstream: Answered("kcat")},
		"both":                      {Members: one, Upstream: Answered("kcat")},
	} {
		if got := f.Summary(); !strings.HasPrefix(got, want) {
			t.Errorf("%+v: got %q, want %q", f, got, want)
		}
	}
}
