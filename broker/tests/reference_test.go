//go:build integration

package tests

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/pages"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
)

// The table of requests has a row for each request that the daemon serves.
func TestGeneratedRequests(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = "test", "1"
	rows := [][]string{{"key", "request", "versions", "Kafka 4.4", "differences"}}
	for _, k := range answer[*kmsg.ApiVersionsResponse](requests(t, d), req).ApiKeys {
		rows = append(rows, []string{fmt.Sprint(k.ApiKey), strings.Replace(kmsg.NameForKey(k.ApiKey), "ID", "Id", 1), fmt.Sprintf("%d-%d", k.MinVersion, k.MaxVersion)})
	}
	pages.AnnotatedTable(t, "broker/testdata/requests.txt", "requests", rows)
}

// The page on metrics has a row for each metric of the daemon, and explains the values of labels.
// Package membership writes the table of members.
func TestGeneratedMetrics(t *testing.T) {
	const page = "docs/metrics.md"
	scrape := scrapeOfAllMetrics(t) + scrapeOfKafkaMetrics(t) + scrapeOfSecurityMetrics(t)
	metrics := metricRows(scrape)
	// A metric belongs to the first section that matches its name.
	for _, section := range []struct{ name, pattern string }{
		{"status", `troubles|cluster_trouble|group_trouble|daemons|groups_unobserved`},
		{"session", `session|registrations`},
		{"view", `view_|brokers|topics`},
		{"calls", `store_`},
		{"groups", `group|offsets_memory`},
		{"kafka clients", `wire_`},
		{"security", `logins_|acl_|access_|tls_`},
		{"zookeeper", `zookeeper_`},
		{"in front of kafka", `kafka_|cutover_`},
		{"vigil", `vigil_`},
		{"logs", `partitions_|log_|producer_`},
		{"space", `disk_|registry_|backup_`},
		{"offsets", `offset|coordinator_|transactions_|share_(sessions|partitions|records_total)`},
		{"daemon", ``},
	} {
		rows := [][]string{{"name", "type", "labels", "help", "notes"}}
		pattern := regexp.MustCompile("^`muster_(" + section.pattern + ")")
		metrics = slices.DeleteFunc(metrics, func(row []string) bool {
			if !pattern.MatchString(row[0]) {
				return false
			}
			rows = append(rows, row)
			return true
		})
		pages.AnnotatedTable(t, page, section.name, rows)
	}
	// An alert on a series that appears only with its first event would miss that event.
	rules, err := os.ReadFile("../../deploy/prometheus/alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range regexp.MustCompile(`muster_\w+`).FindAllString(string(rules), -1) {
		if !strings.Contains(scrape, "\n"+name+" ") && !strings.Contains(scrape, "\n"+name+"{") {
			t.Errorf("an alert uses %s, which no daemon has", name)
		}
	}
	text := pages.Read(t, page)
	for _, m := range regexp.MustCompile(`(?m)^muster_.*\b((?:step|call|result|reason|outcome)="([a-z_]+)")`).FindAllStringSubmatch(scrape, -1) {
		if !strings.Contains(text, "`"+m[2]+"`") {
			t.Errorf("%s is not documented", m[1])
		}
	}
}

// scrapeOfKafkaMetrics returns the metrics that only a daemon with --kafka has.
func scrapeOfKafkaMetrics(t *testing.T) string {
	t.Helper()
	cfg := withHTTP(t)
	cfg.Kafka = upstreamtest.Kafka(t).ListenAddrs()
	_, scrape := get(t, daemontest.Start(t, cfg).HTTPAddress(), "/metrics", "")
	return strings.Join(regexp.MustCompile(`(?m)^(# \w+ )?muster_(kafka|cutover)_.*\n`).FindAllString(scrape, -1), "")
}

// metricRows returns the name, type, labels and help of each of Muster's metrics in a scrape.
func metricRows(scrape string) (rows [][]string) {
	family := regexp.MustCompile(`(?m)^# HELP (muster_\w+) (.*)\n# TYPE \w+ (\w+)\n[^{ ]+({[^}]*})?`)
	label := regexp.MustCompile(`(\w+)="`)
	for _, m := range family.FindAllStringSubmatch(scrape, -1) {
		var labels []string
		for _, l := range label.FindAllStringSubmatch(m[4], -1) {
			if l[1] != "le" {
				labels = append(labels, "`"+l[1]+"`")
			}
		}
		rows = append(rows, []string{"`" + m[1] + "`", m[3], strings.Join(labels, ", "), pages.Prose(m[2])})
	}
	return rows
}
