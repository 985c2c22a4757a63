package doctor

import (
	"slices"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/problem"
	"github.com/muster-io/muster/registry"
)

// addTroubles makes a report tell each trouble that a daemon has observed, because some show only over
// time, and no look finds them. Where the doctor has a check of its own, its verdict stands.
func (r *Report) addTroubles(root registry.Root, troubles []groups.Report) {
	ofGroup := map[string][]int{} // indexes, because thousands of groups may have findings
	var all []int
	for i, f := range r.Findings {
		all = append(all, i)
		if f.Group != nil {
			ofGroup[*f.Group] = append(ofGroup[*f.Group], i)
		}
	}
	for _, t := range troubles {
		telling := all
		if t.Group != nil {
			telling = ofGroup[*t.Group]
		}
		telling = slices.DeleteFunc(slices.Clone(telling), func(i int) bool { return !r.Findings[i].IsToldBy(t) })
		row, _ := problem.OfKind(t.Kind)
		for _, i := range telling {
			// A daemon that is away only causes a group's finding. A repair with loss is asked for by its code.
			if f := &r.Findings[i]; (f.Group == nil) == (t.Group == nil) && (f.Repair == nil || f.Repair.Loses == "") && f.problem == "" {
				f.problem = problem.NameOf(t.Kind)
			}
		}
		grave := slices.ContainsFunc(telling, func(i int) bool { return r.Findings[i].Severity != Notice })
		if !grave && !row.Examined {
			r.Findings = append(r.Findings, findingOf(root, t))
		}
	}
}

// DropRepeats removes the findings that only repeat a daemon's problems, for a caller who has those fresher.
func (r *Report) DropRepeats() {
	r.Findings = slices.DeleteFunc(r.Findings, func(f Finding) bool { return f.repeats })
	r.settle()
}

// findingOf returns the finding that repeats a trouble.
func findingOf(root registry.Root, t groups.Report) Finding {
	key := root.Key("/")
	switch {
	case t.Group != nil:
		key = root.Group(*t.Group).Prefix()
	case t.Broker != nil:
		key = root.Broker(*t.Broker)
	}
	row, known := problem.OfKind(t.Kind)
	f := newFinding(Code(row.Code), root.Locate(key), t.Subject+" "+t.What+", since "+t.Since.UTC().Format(time.RFC3339)+": "+t.Why)
	if !known {
		f.Code, f.Severity = Code(t.Kind), Warning
		f.Means, f.Do = "a daemon reports a problem that this version of Muster does not know", "upgrade this program"
	}
	f.Group, f.Broker, f.Record = t.Group, t.Broker, t.Record
	f.repeats = true
	return f
}
