//go:build integration

package tests

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/reading"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/page"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/registry/memory"
)

// startQueue starts daemons with the share group jobs, which is at the start of orders. Partition 0
// has the values in a transaction that stays open, and which only some readers therefore see.
func startQueue(t *testing.T, values ...string) *trio {
	parallel(t)
	c := startTrio(t, func(cfg *broker.Config) {
		cfg.ACLs, cfg.GroupShareMinRecordLockDuration = "enforce", time.Second
		cfg.GroupShareRecordLockDuration, cfg.GroupShareMaxRecordLockDuration = 10*time.Minute, 10*time.Minute
	})
	c.daemon = c.daemons[0]
	c.payer("source").write(0, values...)
	c.await("offsets reset jobs --share --topic orders --to-earliest", "nothing was changed; --execute does it")
	c.want(1, "groups describe jobs", "not found")
	c.want(0, "offsets reset jobs --share --topic orders --to-earliest --execute", "this reset creates it", "share group", "written")
	return c
}

func (c *trio) shareMember(id string) *kgo.Client {
	k, err := c.daemon.Dialer().NewClient([]string{c.daemon.Address()}, kgo.ClientID(id), kgo.ShareGroup("jobs"), kgo.ConsumeTopics("orders"),
		kgo.FetchMaxWait(100*time.Millisecond))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(k.Close)
	return k
}

// work rejects "wrong", releases "poison" and accepts the rest. It returns the poison, still
// locked, at that delivery.
func (c *trio) work(k *kgo.Client, delivery int32) (held *kgo.Record) {
	ctx, cancel := context.WithTimeout(c.t.Context(), upstreamtest.Patience)
	defer cancel()
	for held == nil {
		for _, r := range k.PollFetches(ctx).Records() {
			switch {
			case string(r.Value) == "wrong":
				r.Ack(kgo.AckReject)
			case string(r.Value) != "poison":
				r.Ack(kgo.AckAccept)
			case r.DeliveryCount() < delivery:
				r.Ack(kgo.AckRelease)
			default:
				held = r
			}
		}
		if err := k.FlushAcks(ctx); err != nil || ctx.Err() != nil {
			c.t.Fatal("no poison: ", err)
		}
	}
	return held
}

// paste runs the commands in text that print a record, and compares their values.
func (c *trio) paste(text, want string) {
	c.t.Helper()
	var got []string
	for _, m := range regexp.MustCompile(`muster (consume [^\n"]*?--etcd-endpoints [^\s"]+)`).FindAllStringSubmatch(text, -1) {
		status, stdout, stderr := feed(c.t, "", strings.Fields(m[1])...)
		value := regexp.MustCompile(`"value": ?"(\w+)"`).FindAllStringSubmatch(stdout, -1)
		if status != 0 || len(value) != 1 {
			c.t.Fatalf("%s: status %d: %s%s", m[0], status, stdout, stderr)
		}
		got = append(got, value[0][1])
	}
	if strings.Join(got, " ") != want {
		c.t.Errorf("the commands print %q, want %q: %s", got, want, text)
	}
}

// awaitFrame reads the page's stream about jobs until it has had all parts.
func (c *trio) awaitFrame(parts ...string) {
	c.t.Helper()
	web := page.New()
	web.Start(page.Sources{Observer: c.daemon.Observer(), Store: memory.New()})
	server := httptest.NewServer(web)
	defer server.Close()
	res, err := (&http.Client{Timeout: upstreamtest.Patience}).Get(server.URL + "/events?group=jobs")
	if err != nil {
		c.t.Fatal(err)
	}
	defer res.Body.Close()
	text, lines := "", bufio.NewScanner(res.Body)
	for _, part := range parts {
		for !strings.Contains(text, part) && lines.Scan() {
			text += lines.Text()
		}
	}
	says(c.t, text, parts...)
}

func TestShareGroupInTheTools(t *testing.T) {
	c := startQueue(t, "a", "poison", "wrong", "b")
	watched, _, _ := c.start("groups", "watch", "jobs")
	c.awaitText(watched, "empty")
	first := c.shareMember("first\x1b<b>")
	poison := c.work(first, 3)
	c.awaitFrame("offset 1 of orders:0 has had 3 of 5 deliveries, and is held by ", "offset 2 of orders:0 was rejected by ")
	out := c.want(0, "groups describe jobs", "group jobs, 1 member, share group, stable", "records: 1 in flight, 1 redelivered, 1 dead-lettered",
		"HOLDER LAG-TIME orders 0 1 4 1 1 1 1 1 ", `first\x1b<b>`, "orders:0-2")
	c.paste(out, "poison wrong wrong")
	c.paste(c.want(1, "status"), "poison wrong")
	c.awaitFindings(doctor.CodeRecordFailing, doctor.CodeDeadLetters, doctor.CodeRegistryOpen)
	c.paste(c.want(1, "registry doctor --settle 1ms"), "poison wrong")
	if out := c.want(0, "groups list", "jobs needs-you 1 1 ", " share 3 "); strings.Contains(out, reading.PrivateGroup) {
		t.Errorf("printing a record has left a group: %s", out)
	}
	c.want(0, "offsets show jobs -o json", `"in_flight": 1`, `"rejected": true`, `"offset": 1,`)
	c.awaitText(watched, "stable: 1 member, share group", "1 redelivered, 1 dead-lettered")
	c.awaitFrame(`"records":{"in_flight":1,"redelivered":1,"given_up":1}`, `"problem":"has a record that keeps failing: offset 1"`, "--offset 1 -c 1 -e")
	c.want(1, "offsets reset jobs --to-latest", "group has members")
	c.want(1, "groups delete jobs", "group has members")
	c.want(1, "consume orders -e -g jobs", "is a share group")

	poison.Ack(kgo.AckRelease)
	c.work(first, 5).Ack(kgo.AckRelease)
	members := []*kgo.Client{first, c.shareMember("b"), c.shareMember("c"), c.shareMember("d")}
	c.awaitFrame("offset 1 of orders:0 has failed in 5 deliveries")
	c.await("groups describe jobs", "4 members, share group, stable lag 0, caught up")
	c.want(0, "groups verify jobs --wait 1m")
	c.awaitFindings(doctor.CodeDeadLetters, doctor.CodeRegistryOpen)
	for series, want := range map[string]int{`records_given_up_total{group="jobs"`: 3 * 2, `records_redelivered_total{group="jobs"`: 3 * 4,
		`members_by_kind{group="jobs",kind="share"`: 4} {
		c.until(func() (bool, string) {
			sum, _ := c.metric("muster_group_" + series)
			return sum == want, fmt.Sprint(series, " adds up to ", sum)
		})
	}
	for _, k := range members {
		k.Close()
	}
	c.await("groups history jobs", " 0 members)")
	c.want(0, "groups history jobs", "joined", "left", "(share group, epoch ")
	c.want(0, "groups delete jobs", "deleted group jobs")
	c.awaitFindings(doctor.CodeRegistryOpen)
}

func TestOffsetsOfAShareGroup(t *testing.T) {
	c := startQueue(t, "a", "b", "c", "d")
	file := filepath.Join(t.TempDir(), "offsets.csv")
	write(t, file, "jobs,orders,0,2\n")
	for _, step := range [][2]string{{"--to-offset 3", "0 3"}, {"--shift-by -2", "3 1"}, {"--to-time 1h", "1 0"}, {"--from-file " + file, "0 2"},
		{"--to-latest", "2 0"}, {"--to-offset 9 --clamp", "0 4"}, {"--to-offset 1", "4 1"}} {
		c.want(0, "offsets reset jobs --topic orders:0 --execute "+step[0], " 0 4 "+step[1]+" written", "cannot be undone")
	}
	c.want(0, "offsets reset jobs --to-earliest -o json", `"share": true`, `"executed": false`, `"before": 1, "after": 0`)
	c.want(1, "offsets reset jobs --shift-by -2 --out-of-range keep --execute", "cannot be negative")
	c.want(2, "offsets reset jobs --to-latest --store registry", "neither store")
	c.want(0, "offsets reset plain --topic orders --to-earliest --execute")
	c.want(1, "offsets reset plain --share --to-earliest", "is not a share group")
	for _, args := range []string{"groups plan jobs", "offsets undo jobs", "offsets export jobs", "offsets import " + file, "offsets migrate jobs",
		"offsets migrate status jobs", "offsets migrate plain --to jobs", "offsets release jobs", "consume orders -e -g jobs"} {
		c.want(1, args, "group jobs is a share group: ")
	}
	if status, _, stderr := spawn(t, "", "run", "--etcd-endpoints", c.etcd, "--group", "jobs", "--topic", "orders", "--", "true"); status != 1 ||
		!strings.Contains(stderr, "is a share group") {
		t.Errorf("muster run: status %d: %s", status, stderr)
	}
	if out := c.want(0, "offsets export --format json", "plain"); strings.Contains(out, "jobs") {
		t.Errorf("the export of all groups has the share group: %s", out)
	}
	c.want(1, "topics create __share_group_state", "exists")
	c.want(1, "topics delete __share_group_state", "internal")
	c.want(0, "offsets lag jobs", "0 members, share group, empty lag 3", "orders 0 1 4 3 ")
	c.want(1, "offsets delete jobs --topic orders:0", "only whole topics")
	c.want(0, "offsets delete jobs", "deleted the state of share group jobs in orders")
	c.want(1, "offsets delete jobs", "nothing is committed")
}

func TestShareGroupIsRefused(t *testing.T) {
	soak.Only(t, "waits 10 s for retries")
	parallel(t)
	c := startTrio(t, func(*broker.Config) {})
	c.want(0, "topics create __share_group_state", "refuse share groups")
	c.want(0, "registry doctor", "share-groups-refused")
	// A request that fails as a whole may have changed something, for example after a timeout.
	const reset = "offsets reset jobs --share --topic orders --to-earliest --execute"
	c.await(reset, "ordinary topic")
	c.want(1, reset, " none 0 failed")
}

func TestShareGroupWhileDaemonsAreDown(t *testing.T) {
	c := startQueue(t, "poison")
	c.work(c.shareMember("a"), 1)
	c.await("groups history jobs", "joined")
	c.daemons[2].Stop()
	c.await("groups describe jobs", " unknown - - 1 - ")
	c.want(0, "groups describe jobs -o json", `"lag_partial": true`)
	c.want(1, "offsets show jobs", "1 member, share group", "incomplete")
	c.daemons[1].Stop()
	c.daemons[0].Stop()
	c.want(0, "groups describe jobs", "members unknown, share group", "the coordinator of this share group is unavailable")
	c.want(1, "groups plan jobs", "is a share group")
}

// A share group that has never had a member has left nothing in the registry.
func TestUnknownKindIsNotTakenForAnother(t *testing.T) {
	c := startQueue(t, "a")
	c.want(0, "offsets reset plain --topic orders --to-earliest --store registry --execute")
	for _, d := range c.daemons {
		d.Stop()
	}
	for _, args := range []string{"offsets show jobs", "offsets lag jobs", "offsets export jobs", "offsets migrate jobs", "groups plan jobs"} {
		c.want(1, args, "group jobs may be a share group")
	}
	c.want(0, "offsets migrate status plain")
	c.want(0, "offsets export plain --store registry", "/consumers/plain/")
	c.want(1, "offsets show new --store registry", "nothing is committed")
}

func TestShareGroupIsBlocked(t *testing.T) {
	soak.Only(t, "its troubles take 20 s to show")
	c := startQueue(t, append([]string{"poison"}, slices.Repeat([]string{"a"}, 120)...)...)
	settings := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "jobs"}
	for name, value := range map[string]string{"share.record.lock.duration.ms": "8000", "share.partition.max.record.locks": "100",
		"errors.deadletterqueue.topic.name": "dlq.jobs"} {
		settings.Configs = append(settings.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Value: &value})
	}
	res, err := (&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{settings}}).RequestWith(t.Context(), c.payer("idle"))
	if err != nil || res.Resources[0].ErrorCode != 0 {
		t.Fatal(res, err)
	}
	k := c.shareMember("a")
	poison := c.work(k, 1)
	c.until(func() (bool, string) {
		poison.Ack(kgo.AckRenew)
		err := k.FlushAcks(t.Context())
		_, out := c.call("", "groups describe jobs")
		return err == nil && strings.Contains(out, "has reached its limit of in-flight records"), out
	})
	c.paste(c.want(1, "registry doctor --settle 1ms", "window-full", "offset 0 of orders:0 is held by "), "poison")
	poison.Ack(kgo.AckReject)
	c.awaitFindings(doctor.CodeDeadLettersStuck, doctor.CodeRegistryOpen)
	c.paste(c.want(1, "status", "cannot copy its dead letters", "dlq.jobs"), "poison")
	c.want(0, "topics create dlq.jobs --config errors.deadletterqueue.group.enable=true")
	c.await("groups describe jobs", "has dead-lettered records")
}
