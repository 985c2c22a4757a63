package membership

import (
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/testkit/pages"
)

// The page on metrics has a row for each metric of a member.
func TestGeneratedMetrics(t *testing.T) {
	// A Desc shows its fields only as text.
	fields := regexp.MustCompile(`fqName: "(\w+)", help: "(.*?)", .*variableLabels: \{(.*?)\}`)
	rows := [][]string{{"name", "type", "labels", "help", "notes"}}
	for _, c := range NewMetrics().all() {
		desc := make(chan *prometheus.Desc, 1)
		c.Describe(desc)
		m := fields.FindStringSubmatch((<-desc).String())
		kind := strings.ToLower(strings.TrimSuffix(reflect.TypeOf(c).Elem().Name(), "Vec"))
		rows = append(rows, []string{"`" + m[1] + "`", kind, "`" + strings.ReplaceAll(m[3], ",", "`, `") + "`", pages.Prose(m[2])})
	}
	pages.AnnotatedTable(t, "docs/metrics.md", "members", rows)
}
