package conformance

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// releasing is the generation of an old consumer from the start of a rebalance's commit until it
// has partitions again. It does not wait for its stream, which may print what it has in hand.
const releasing = -2

// replacementEvidence is everything that is known of a replacement's run. Times are in µs.
type replacementEvidence struct {
	produced map[position]string
	readers  []*replacementReader
	stages   []replacementStage // in order; the first begins at 0
}

type replacementReader struct {
	*memberOutput
	registry      bool // it has no stand-in
	storesInKafka bool // it is an old consumer with offsets.storage=kafka
	killed        bool
}

// replacementStage lasts from one settled state of the group to the next.
type replacementStage struct {
	began        int64
	committed    map[int]int64 // then
	daemonKilled bool
}

type replacementRead struct {
	memberEvent
	by *replacementReader
}

// violations also returns how many records came twice for each accepted reason.
func (e *replacementEvidence) violations() (wrong []string, repeats map[string]int64) {
	all, repeats := groupEvidence{produced: e.produced}, map[string]int64{}
	partitions, stragglers := map[int32][]replacementRead{}, map[position]bool{}
	for _, m := range e.readers {
		all.members = append(all.members, m.memberOutput)
		for _, r := range m.reads {
			if r.generation == releasing {
				stragglers[r.position] = true
			} else {
				partitions[r.partition] = append(partitions[r.partition], replacementRead{r, m})
			}
		}
	}
	for _, reads := range partitions {
		slices.SortStableFunc(reads, func(a, b replacementRead) int { return cmp.Compare(a.at, b.at) })
		generations := map[*replacementReader]int32{} // of each member's last read
		for i, r := range reads[1:] {
			previous := reads[i]
			generations[previous.by] = previous.generation
			if r.by != previous.by && generations[r.by] == r.generation {
				wrong = append(wrong, fmt.Sprintf("%s read %+v while %s was reading", r.by.name, r.memberEvent, previous.by.name))
			}
			if stragglers[r.position] {
				repeats["an old consumer printed after its last commit"]++
			}
			if r.offset > previous.offset {
				continue
			}
			if why := e.excuse(previous, r); why != "" {
				repeats[why] += previous.offset + 1 - r.offset
			} else {
				wrong = append(wrong, fmt.Sprintf("%s went back to %+v after %s had read %+v", r.by.name, r.memberEvent, previous.by.name, previous.memberEvent))
			}
		}
	}
	return append(wrong, all.lostRecords()...), repeats
}

// excuse returns why a read may go back behind the previous one of its partition, or "".
func (e *replacementEvidence) excuse(previous, r replacementRead) string {
	next, _ := slices.BinarySearchFunc(e.stages, r.at, func(s replacementStage, at int64) int { return cmp.Compare(s.began, at) })
	switch stage := e.stages[next-1]; {
	case r.offset < stage.committed[int(r.partition)]:
		return ""
	case previous.by.killed && previous.by.reads[len(previous.by.reads)-1].at < r.at:
		return "a member was killed"
	case stage.daemonKilled:
		return "the coordinator was killed"
	case r.by.storesInKafka && previous.by.registry && r.by != previous.by:
		return "an old consumer fetched its offset before another registry member had released"
	}
	return ""
}

// The judge accepts each excuse for a repeat only within its bounds.
func TestReplacementJudge(t *testing.T) {
	const (
		both    = "assigned 1,read 0 0 x 10,read 0 1 y 20"
		goesOn  = "assigned 1,read 0 2 z 40"
		repeats = "assigned 1,read 0 1 y 30,read 0 2 z 40"
	)
	for name, c := range map[string]struct {
		first, second string
		a, b          replacementReader
		daemonKilled  bool
		want          string
	}{
		"clean":              {first: both, second: goesOn},
		"loss":               {first: "assigned 1,read 0 0 x 10", second: goesOn, want: "nobody read"},
		"repeat":             {first: both, second: repeats, a: replacementReader{registry: true}, want: "went back"},
		"own repeat":         {first: both + ",assigned 2,read 0 1 y 21", second: goesOn, want: "went back"},
		"straggler":          {first: "assigned 1,read 0 0 x 10,releasing,read 0 1 y 35", second: repeats},
		"before a straggler": {first: both + ",releasing,read 0 2 z 21", second: repeats, want: "went back"},
		"kill":               {first: both, second: repeats, a: replacementReader{killed: true}},
		"later kill":         {first: both + ",read 1 0 x 50", second: repeats, a: replacementReader{killed: true}, want: "went back"},
		"lost commit":        {first: both, second: "assigned 1,read 0 0 x 29," + repeats, a: replacementReader{killed: true}, want: "went back"},
		"daemon":             {first: both, second: repeats, daemonKilled: true},
		"overlap":            {first: both + ",read 0 2 z 35", second: repeats, daemonKilled: true, want: "was reading"},
		"early fetch":        {first: both, second: repeats, a: replacementReader{registry: true}, b: replacementReader{storesInKafka: true}},
		"after a stand-in":   {first: both, second: repeats, b: replacementReader{storesInKafka: true}, want: "went back"},
	} {
		e := replacementEvidence{produced: map[position]string{{0, 0}: "x", {0, 1}: "y", {0, 2}: "z"}, readers: []*replacementReader{&c.a, &c.b},
			stages: []replacementStage{{}, {began: 15, committed: map[int]int64{0: 1}, daemonKilled: c.daemonKilled}, {began: 60, daemonKilled: true}}}
		for i, output := range []string{c.first, c.second} {
			e.readers[i].memberOutput = &memberOutput{name: fmt.Sprint(i)}
			for line := range strings.SplitSeq(output, ",") {
				if err := e.readers[i].parse(line); err != nil {
					t.Fatal(err)
				}
			}
		}
		wrong, _ := e.violations()
		if got := strings.Join(wrong, "\n"); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
