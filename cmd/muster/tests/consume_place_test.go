//go:build integration

package tests

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	producecmd "github.com/muster-io/muster/cmd/muster/internal/commands/produce"
	"github.com/muster-io/muster/cmd/muster/internal/reading"
)

func TestConsumeAtPlace(t *testing.T) {
	takeLive(t)
	if status, _, stderr := ask(t, "", "topics", "create", "placed", "--partitions", "2"); status != 0 {
		t.Fatal(stderr)
	}
	defer ask(t, "", "topics", "delete", "placed")
	k, err := kgo.NewClient(kgo.SeedBrokers(live.daemon.Address()), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(producecmd.MetadataMinAge))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	awaitTopic(t, live.store, "", "placed", 2)
	var records []*kgo.Record
	for i := range int32(10) {
		records = append(records, &kgo.Record{Topic: "placed", Partition: i % 2})
	}
	if err := k.ProduceSync(t.Context(), records...).FirstErr(); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args   string
		status int
		want   string // the records, sorted, or a part of the error
	}{
		{"--partition 1 --offset 2 -c 1", 0, "1@2"},
		{"-p 1 -o 3 -e", 0, "1@3 1@4"},
		{"-p0 -o -2 -o text -e", 0, "0@3 0@4"},
		{"--offset -1 -e", 0, "0@4 1@4"},
		{"-p 0 --tail 9 -e", 0, "0@0 0@1 0@2 0@3 0@4"},
		{"-p 1 -c 1", 0, "1@0"},
		{"-p 1 -o beginning -c 1", 0, "1@0"},
		{"-p 0,1 -o end -e", 0, ""},
		{"-p 1 --offset 5 -e", 0, ""},
		{"-p 1 --offset 6", 1, "placed:1 has no offset 6 yet: its log has the offsets 0 to 4"},
		{"-p 2", 1, "topic placed has no partition 2, only 0-1"},
		{"nosuch --tail 1", 1, "no such topic: nosuch"},
		{"--offset 1", 2, "one --partition"},
		{"-p -1", 2, "want the number of a partition"},
		{"--offset first", 2, "want an offset"},
		{"--tail -1", 2, "want the last 0 to 1000000 records"},
		{"--tail 1 -o 1", 2, "want either -o 1 or --tail"},
		{"--tail 1 --from-beginning", 2, "want either"},
		{"-p 1 -G shop", 2, "--partition cannot go with --group"},
		{"-o beginning -G shop", 2, "use --from-beginning"},
		{"-e --timeout -1s", 2, "want 0 or more"},
	} {
		status, out, stderr := ask(t, "", append([]string{"consume", "--topic", "placed", "-f", `%p@%o\n`}, strings.Fields(c.args)...)...)
		got := strings.Join(slices.Sorted(strings.FieldsSeq(out)), " ")
		if status != c.status || status == 0 && got != c.want || status != 0 && !strings.Contains(stderr, c.want) {
			t.Errorf("%s: status %d, %q, %q; want %d, %q", c.args, status, got, stderr, c.status, c.want)
		}
	}
	if _, out, _ := ask(t, "", "groups", "list"); strings.Contains(out, reading.PrivateGroup) {
		t.Errorf("a group is left: %s", out)
	}
}

// The tail counts records, not offsets.
func TestTailOfLogWithGaps(t *testing.T) {
	f := newFront(t)
	f.want(0, "topics create state --config cleanup.policy=compact")
	f.await("topics list", "state")
	// Each record is a batch. The last 30 have the same key, so compaction leaves 0 to 4 and 34.
	for i := range 35 {
		r := &kgo.Record{Topic: "state", Key: fmt.Append(nil, min(i, 5)), Value: fmt.Append(nil, i)}
		if err := f.direct.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	f.kafka.Compact()
	want := func(args, records string) {
		t.Helper()
		if status, out := f.call("", "consume state --log-level error "+args); status != 0 || out != records {
			t.Errorf("%s: status %d, %q, want %q", args, status, out, records)
		}
	}
	_, all := f.call("", "consume state -e --log-level error")
	left := strings.Fields(all)
	if len(left) > 7 {
		t.Fatal("not compacted: ", all)
	}
	want("--tail 4 -e", strings.Join(left[len(left)-4:], " "))
	want("--offset 10 -c 1", left[5])

	f.want(0, "topics alter state --config cleanup.policy=delete")
	var before kadm.Offsets
	before.AddOffset("state", 0, 4, -1)
	if res, err := kadm.NewClient(f.direct).DeleteRecords(t.Context(), before); err != nil || res.Error() != nil {
		t.Fatal(err, res.Error())
	}
	want("--tail 4 -e", strings.Join(left[4:], " "))
	f.want(1, "consume state --offset 3", "state:0 no longer has offset 3: its log has the offsets 4 to 34")
}
