//go:build integration

package tests

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// plantPlacements gives group g of topic t, which has three partitions, a pause of t:1, the member a
// with t:0, the reserved place b and the drained member c.
func (s *stage) plantPlacements() {
	register := func(id, subscription, more string) {
		plant(s.t, s.st, s.paths.ID(id), `{"version":1,"subscription":`+subscription+`,"pattern":"static","timestamp":"1","strategy":["range"],"obeys":true,`+more+`}`, s.lease)
	}
	at := time.Now().Add(-3 * time.Hour)
	register("a", `{"t":1}`, `"address":"node a:80\u001b"`)
	register("b", `{"t":1}`, fmt.Sprintf(`"reserved":"%d"`, time.Now().UnixMilli()))
	register("c", `{}`, `"drained":{"version":1,"subscription":{"t":1},"pattern":"static"}`)
	s.own("a", "t", 0)
	plant(s.t, s.st, s.paths.Paused(), fmt.Sprintf(`{"version":1,"pauses":[{"topic":"t","partitions":[1],"by":"ops","reason":"bad\nrecord","timestamp":"%d"}],`+
		`"drains":[{"member":"c","by":"ops","timestamp":"%[1]d"},{"member":"gone:1","generated":true,"by":"ops","timestamp":"%[1]d"}]}`, at.UnixMilli()), 0)
	order := history.Order(s.paths, history.Paused, "t:1", "ops", "bad\nrecord", at)
	plant(s.t, s.st, order.Key, string(order.Value), 0)
}

const (
	pausedLine  = `paused for 3h\S*: t:1, by ops: bad\\nrecord\n`
	drainedLine = `drained for 3h\S*: member c, by ops\n`
)

func TestCommandsShowPlacements(t *testing.T) {
	parallel(t)
	s := newStage(t, "/placements-shown")
	s.topic("t", 3)
	s.plantPlacements()
	for command, patterns := range map[string][]string{
		"describe g": {`range, reserved\n`, pausedLine + drainedLine + `reserved for \S+: member b,`, `ADDRESS +STATE +WATCHED\n`, `\na .* "node\\x20a:80\\x1b" +active +no\n`,
			`\nb .* reserved +no\n`, `\nc +t:1 .* drained +no\n`, `\nt +1 .* - +paused\n`, `\nt +2 .* b-0 +reserved\n`},
		"verify g":                  {pausedLine, `Consumer b has stopped, and its place is reserved\n`, `for 1 reason`},
		"plan g --without b":        {pausedLine, `1 of 3 partitions would move`},
		"history g --partition t:1": {`paused .* t:1 paused by ops: bad\\nrecord\n`},
		"list --state paused":       {`\ng +reserved `},
	} {
		_, stdout, stderr := s.groups(strings.Fields(command)...)
		for _, pattern := range patterns {
			if !regexp.MustCompile(pattern).MatchString(stdout+stderr) || strings.Contains(stdout+stderr, "gone:1") {
				t.Errorf("%s: want %s\n%s%s", command, pattern, stdout, stderr)
			}
		}
	}
	type placed struct{ Placements []groups.Placement }
	for _, command := range []string{"describe", "verify", "plan"} {
		_, stdout, _ := s.groups(command, "g", "-o", "json")
		if list := parse[placed](t, stdout).Placements; len(list) != 3 || list[0].Reason != "bad\nrecord" {
			t.Errorf("%s: %s", command, stdout)
		}
	}
	if _, stdout, _ := s.groups("list", "-o", "json"); len(parse[[]placed](t, stdout)[0].Placements) != 3 {
		t.Error(stdout)
	}
	if _, stdout, stderr := ask(t, "", "registry", "tree", "/consumers/g", "--registry-root", string(s.root)); !strings.Contains(stdout, "paused") {
		t.Error(stdout, stderr)
	}
}

func TestDescribeSuggestsStickyForIdleMembers(t *testing.T) {
	parallel(t)
	s := newStage(t, "/placements-sticky")
	s.topic("t", 1)
	s.topic("u", 1)
	for _, id := range []string{"a", "b"} {
		s.member(id, "range", `{"t":1,"u":1}`)
	}
	if _, stdout, _ := s.groups("describe", "g"); !strings.Contains(stdout, "idle, but would get partitions with the strategy sticky: b; see: muster groups plan --strategy sticky g") {
		t.Error(stdout)
	}
	plant(t, s.st, s.paths.ID("b"), `{"version":1,"subscription":{},"pattern":"static","strategy":["range"],"obeys":true,`+
		`"drained":{"version":1,"subscription":{"t":1,"u":1},"pattern":"static"}}`, s.lease)
	if _, stdout, _ := s.groups("describe", "g"); strings.Contains(stdout, "sticky") {
		t.Error(stdout)
	}
}

func TestStatusListsPlacementsAndStaysHealthy(t *testing.T) {
	parallel(t)
	s := newClassicStage(t)
	s.createTopic("t", 3)
	(&stage{t, s.st, "", registry.Root("").Group("g"), keptAlive(t, s.st).Lease()}).plantPlacements()
	listed := regexp.MustCompile(`^healthy: .*\ngroup g, ` + pausedLine + `group g, ` + drainedLine + `group g, reserved for .*\n$`)
	wait.For(t, func() string {
		status, stdout, stderr := feed(t, "", "status", "--etcd-endpoints", s.daemon.EtcdEndpoints()[0])
		return unless(status == 0 && listed.MatchString(stdout), status, stdout, stderr)
	})
}
