package transfer_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/muster-io/muster/offsets/transfer"
)

func TestFilesAsPeopleSaveThem(t *testing.T) {
	const a, b = "/consumers/my g/offsets/t/0:5", "/consumers/my g/offsets/t/1:7"
	for name, text := range map[string]string{
		"empty line":    a + "\n\n" + b,
		"comments":      "# saved\n" + a + " # why: so\n" + b,
		"spaces":        "  /consumers/my g/offsets/t/0 : 5 \n" + b,
		"CR":            a + "\r" + b + "\r",
		"UTF-16":        "\xff\xfe" + strings.Join(strings.Split(a+"\r\n"+b, ""), "\x00") + "\x00",
		"three columns": "\nt,0,5\nt,1,7\n\n",
		"four columns":  "\"my g\",t,0,5\n\"my g\",t,1,7\n",
		"spreadsheet":   "\ufeffsep=;\r\nSaved offsets;;\r\nOffset; Topic; Partition;\r\n5.0; t ;0;\r\n;;;\r\n7;t;1;\r\n",
		"tabs":          "t\t0\t5\rt\t1\t7\r",
		"show":          "TOPIC,PARTITION,IN-REGISTRY,IN-TOPIC,METADATA\nt,0,5,none,-\nt,1,-,7,\"a\n#b\"\n",
		"describe": "\nConsumer group 'my g' has no active members.\n\nGROUP  TOPIC  PARTITION  CURRENT-OFFSET  LAG  HOST\n" +
			"my g   t      0          5               1    -\nmy g   t      2          -               -    -\n\nTOPIC PARTITION NEW-OFFSET\nt 1 7\n",
		"empty nodes": a + "\n/consumers/my g/offsets/t/2:null\n" + b,
		"checker": "[2016-01-02 03:04:05,678] WARN WARNING: ConsumerOffsetChecker is deprecated (kafka.tools.ConsumerOffsetChecker$)\n" +
			"Group           Topic   Pid Offset  logSize Lag     Owner\nmy g            t       0   5       9       4       my g_host-1-0\n" +
			"my g            t       2   -1      9       unknown none\nmy g            t       3   unknown 9       unknown none\n" +
			"my g            t       1   7       9       2       none\nBROKER INFO\n1 -> host:9092\n",
		"describe of 0.9": "log4j:WARN Please initialize the log4j system properly.\nGROUP, TOPIC, PARTITION, CURRENT OFFSET, LOG END OFFSET, LAG, OWNER\n" +
			"Could not fetch offset from zookeeper for group my g partition [t,2] due to missing offset data in zookeeper.\n" +
			"my g, t, 0, 5, 9, 4, consumer-1_/10.0.0.1\nmy g, t, 2,\" unknown\", 9, unknown, none\nmy g, t, 1, 7, unknown, unknown, none\n",
		"describe of 0.10.0": "GROUP   TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG     OWNER\n" +
			"my g    t     0         5              9              4       none\nmy g    t     2         unknown        9              unknown none\n" +
			"my g    t     1         7              9              2       none\n",
		"describe of 0.10.2": "Note: This will only show information about consumers that use ZooKeeper (not those using the Java consumer API).\n\n" +
			"Error: Could not fetch offset from zookeeper for group 'my g' partition 't-2' due to missing offset data in zookeeper.\n\n" +
			"TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG CONSUMER-ID\nt 0 5 9 4 a\nt 1 7 9 2 b\nt 2 - 9 - c\n- - - - - d\n",
		"JSON": "\ufeff\n" + `{"version":"1","offsets":[{"group":"my g","topic":"t","partition":"0","offset":5.0},{"topic":"t","partition":1,"offset":"7"}]}`,
	} {
		list, notes, err := transfer.Parse(strings.NewReader(text), "my g")
		var got strings.Builder
		transfer.Write(&got, transfer.FormatPlain, list)
		if err != nil || got.String() != a+"\n"+b+"\n" {
			t.Errorf("%s: %q, %v", name, got.String(), err)
		}
		if strings.Contains(fmt.Sprint(notes), "0.8.2") != (name == "empty line") {
			t.Errorf("%s: notes %q", name, notes)
		}
	}
}

func TestDoubtfulFilesRefused(t *testing.T) {
	const header = "GROUP,TOPIC,PARTITION,OFFSET\n"
	for _, c := range [][2]string{
		{"# nothing\n", "no offsets"},
		{header, "no offsets"},
		{"t,0,5\n", "--group"},
		{"g,t,0,5\ng,t,1\n", "line 2"},
		{"g,t,0,x\ng,t,1,5\n", "line 1"},
		{header + "g,t,0,1,200\n", "line 2"},
		{header + "g,t,0,1.000\n", "1.000"},
		{header + "g,t,0,1.2E+11\n", "1.2E+11"},
		{header + "g,t,0,unknown\n", "unknown"},
		{header + "g,t,0,\"5\n", "quote"},
		{"Error: group h timed out\n" + header + "g,t,0,5\n", "line 1"},
		{"No broker for partition t - 1\nGroup Topic Pid Offset logSize\ng t 0 5 9\n", "line 1"},
		{"GROUP, TOPIC, PARTITION, CURRENT OFFSET\nCould not fetch offset from kafka for group g partition [t,1] due to timeout.\n" +
			"g, t, 0, 5\ng, t, 1, unknown\n", "offsets may be missing"},
		{"GROUP, TOPIC, PARTITION, CURRENT OFFSET\ng, t, 1, unknown\n", "no offsets"},
		{"/\x00c\x00", "UTF-16"},
		{`{"version":1,"offsets":[{"group":"g","topic":"t","partition":0,"offset":null}]}`, "offset"},
		{`{"version":1,"offsets":[{"group":7}]}`, `"group" cannot be a number`},
		{`{"version":1,"version":1}`, `duplicate field "version"`},
		{`{"group":"g","in_registry":1,"partitions":[{"topic":"t","in_registry":5,"offset":7}]}`, `no field "offset"`},
		{`{"version":1,"group":"g","offsets":[{"topic":"t"}]}`, `unknown field "group"`},
		{"{\"version\":1,\"offsets\":[{\"group\":\"g\xff\",\"topic\":\"t\"}]}", "UTF-8"},
	} {
		got, _, err := transfer.Parse(strings.NewReader(c[0]), "")
		if got != nil || !errors.Is(err, transfer.ErrFormat) || !strings.Contains(err.Error(), c[1]) {
			t.Errorf("%q: %v, %v; want %q", c[0], got, err, c[1])
		}
	}
}

func TestFilesKeepEveryByte(t *testing.T) {
	want := transfer.Line{Group: "g\xff\r\x1b\u009b", Topic: "t", Metadata: "\xfe\x00"}
	for _, f := range []transfer.Format{transfer.FormatLines, transfer.FormatPlain, transfer.FormatJSON} {
		var b strings.Builder
		transfer.Write(&b, f, []transfer.Line{want})
		got := lines(t, b.String())[0]
		if got.Group != want.Group || f == transfer.FormatJSON && got.Metadata != want.Metadata || strings.ContainsAny(b.String(), "\x1b\u009b") {
			t.Errorf("%s: %q reads as %q, %q", f, b.String(), got.Group, got.Metadata)
		}
	}
}

func TestExportOrdersHomes(t *testing.T) {
	w := newWorld(t)
	for home := range int32(20) {
		w.commit("g", partition(home, 0), "1")
	}
	list, _, err := w.Export(t.Context(), transfer.Which{})
	if err != nil || len(list) != 20 {
		t.Fatal(list, err)
	}
	for i, l := range list {
		if *l.Broker != int32(i) {
			t.Fatalf("line %d has home %d", i, *l.Broker)
		}
	}
}

func TestResetFromFileTakesTheLineThatCounts(t *testing.T) {
	w, _ := newTwo(t)
	w.phase("registry")
	aim, only := transfer.FromLines("g", []transfer.Line{
		{Group: "g", Topic: "orders", Store: "registry", Broker: new(int32(1)), Offset: 5},
		{Group: "g", Topic: "orders", Store: "registry", Broker: new(int32(2)), Offset: 6},
		{Group: "g", Topic: "orders", Store: "topic", Broker: new(int32(1)), Offset: 7},
	})
	plan, _, err := w.PlanReset(t.Context(), transfer.Reset{Group: "g", Aim: aim, Only: only}, w.logs)
	if err != nil {
		t.Fatal(err)
	}
	if got := show(plan.Rows[0].Registry.After); got != "5" {
		t.Errorf("got %s, want 5", got)
	}
}
