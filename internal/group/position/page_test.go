package position

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/pages"
)

const page = "internal/group/position/testdata/rules.txt"

func TestGeneratedRule(t *testing.T) {
	ruleNames := map[Rule]string{RegistryOnly: "the registry's", TopicOnly: "the topic's", Larger: "the larger",
		RegistryFirst: "the registry's, or else the topic's", TopicFirst: "the topic's, or else the registry's"}
	table := [][]string{{"readers", "if", "the effective offset"}}
	for _, r := range rows {
		var names []string
		for reader := Member; reader <= Tool; reader <<= 1 {
			if r.readers&reader != 0 {
				names = append(names, readerNames[reader])
			}
		}
		table = append(table, []string{strings.Join(names, ", "), r.when, ruleNames[r.rule]})
	}
	pages.Section(t, page, "which offset counts", pages.Table(table))
}

func TestGeneratedRoutes(t *testing.T) {
	storeNames := map[Stores]string{{Registry: true}: "registry", {Topic: true}: "topic",
		{Registry: true, Topic: true}: "both", {Topic: true, OldKey: true}: "topic, and the key"}
	table := [][]string{{"the group", "ZooKeeper", "version 0", "a later version, from a member", "a later version, from another client"}}
	for _, c := range []struct {
		name  string
		facts Facts
	}{
		{"has no migration, or is in phase `registry`", Facts{}},
		{"is in phase `dual`, or has the setting `offsets.dual.commit`", Facts{Phase: inBoth}},
		{"was moved to the topic by Kafka members", Facts{Phase: inTopic, Automatic: true}},
		{"was moved there by `muster offsets migrate`, with or without that setting", Facts{Phase: inTopic}},
	} {
		row := []string{c.name}
		for by := range ByOutsider + 1 {
			row = append(row, storeNames[Route(by, c.facts)])
		}
		table = append(table, row)
	}
	pages.Section(t, page, "where a commit goes", pages.Table(table))
}
