package doctor

import (
	"context"
	"slices"
	"testing"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/problem"
	"github.com/muster-io/muster/registry/memory"
)

func examineWith(t *testing.T, troubles ...groups.Report) *Report {
	t.Helper()
	d := Doctor{Store: memory.New(), Ask: func(context.Context, Questions) Probes { return Probes{troubles: troubles} }}
	r, err := d.Examine(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func troubleOf(group string, kind groups.TroubleKind) groups.Report {
	t := groups.Report{Subject: "the subject", Trouble: groups.Trouble{Kind: kind, What: "suffers", Why: "a cause"}}
	if group != "" {
		t.Group = &group
	}
	return t
}

func TestDoctorRepeatsTheTroublesThatItCannotSee(t *testing.T) {
	for group, kinds := range map[string][]groups.TroubleKind{"": groups.ClusterTroubleKinds(), "a/b": groups.GroupTroubleKinds()} {
		for _, kind := range kinds {
			trouble := troubleOf(group, kind)
			row, _ := problem.OfKind(kind)
			r := examineWith(t, trouble)
			told := len(r.Findings) == 1 && r.Findings[0].IsToldBy(trouble) && r.Findings[0].Means == row.Means
			if r.Healthy != row.Examined || told == row.Examined {
				t.Errorf("%s: healthy is %t, with the findings %+v", kind, r.Healthy, r.Findings)
			}
		}
	}
	if r := examineWith(t, troubleOf("g", "of_a_newer_daemon")); r.Healthy || r.Findings[0].Code != "of_a_newer_daemon" {
		t.Errorf("an unknown kind gives %+v", r)
	}
}

func TestFindingsTellATroubleOnce(t *testing.T) {
	r := Report{Findings: []Finding{
		{Code: CodePartitionUnowned, Severity: Error, Group: new("a")},
		{Code: CodeTopicAwaited, Severity: Notice, Group: new("a")},
		{Code: CodeTopicAwaited, Severity: Notice, Group: new("b")},
		{Code: CodeOffsetBeforeStart, Severity: Notice, Group: new("b")},
	}}
	r.addTroubles("", []groups.Report{troubleOf("a", groups.TroubleOwnerless), troubleOf("a", groups.TroubleMissingTopic),
		troubleOf("b", groups.TroubleOwnerless), troubleOf("b", groups.TroubleRecordsLost)})
	var got []string
	for _, f := range r.Findings {
		got = append(got, *f.Group+" "+string(f.Code)+" "+string(f.Severity))
	}
	want := []string{"a partition-unowned error", "a topic-awaited notice", "b topic-awaited notice", "b offset-before-log-start notice",
		"b group-ownerless error", "b records-lost error"}
	if !slices.Equal(got, want) {
		t.Errorf("findings %q, want %q", got, want)
	}
}

func TestOneMissingTopicOfTwoHasTheNameOfTheStatus(t *testing.T) {
	if got, want := CodeTopicAwaited.row().Name(), problem.NameOf(groups.TroubleMissingTopic); got != want {
		t.Errorf("the doctor prints %s, and the status %s", got, want)
	}
}
