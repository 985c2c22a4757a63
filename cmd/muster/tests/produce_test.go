//go:build integration

package tests

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/daemontest"
)

func TestProduceInput(t *testing.T) {
	takeLive(t)
	const topic = "produce-input"
	if status, _, stderr := ask(t, "", "topics", "create", topic); status != 0 {
		t.Fatal(stderr)
	}
	defer ask(t, "", "topics", "delete", topic)
	var want, got []string
	const limit = 1048588
	const envelope = `{"topic":"a","partition":0,"offset":0,"timestamp":1,"key":null,"value":"v","headers":[]}`
	longest := strings.Repeat("x", limit)
	for _, c := range []struct {
		flags, in string
		records   string // key|value, separated by newlines
		status    int
		says      string
	}{
		{`-K \t`, "k\tv\tw\r\n", "k|v\tw", 0, ""},
		{`-K \x1f`, "k\x1fv", "k|v", 0, ""},
		{`-K \`, `k\v`, "k|v", 0, ""},
		{"-K ;", "\ufeffid;x\nid;y\n", "id|x\nid|y", 0, "byte-order mark"},
		{"-K ;", "\xff\xfek\x00;\x00\x0a\x4e\r\x00\n\x00", "k|上", 0, "UTF-16"},
		{"-K ;", "\xfe\xff\x00k\x00;\x00v", "k|v", 0, "UTF-16"},
		{"-K ;", "k;v\na\tb\n\n", "k|v\n|a\tb\n|", 0, `2 of 3 lines, first line 2: no ";", so no key; did you mean -K '\t'?`},
		{"-K ;", "k ;v\n", "k |v", 0, "spaces or quotes"},
		{"", "a\n\nb\n\r\n", "|a\n|\n|b\n|", 0, "2 of 4 lines, first line 2: empty"},
		{"", "a\rb\r", "|a\rb", 0, "CR"},
		{"", "a\x00b\x00", "|a\x00b\x00", 0, "UTF-16"},
		{"", "a\n\ufeffb\n", "|a\n|\ufeffb", 0, "line 2: a byte-order mark"},
		{"", "\x00\xff\r\x80\n", "|\x00\xff\r\x80", 0, ""},
		{"", "\xff\xfe\x01\x02\x03\n", "", 1, "pass --raw"},
		{"", "\xff\xfea\x00\x00\xd8\n\x00", "", 1, "pass --raw"},
		{"--raw", "\xff\xfe\x01\x02\x03\n", "|\xff\xfe\x01\x02\x03", 0, ""},
		{"", envelope, "|" + envelope, 0, "--input json"},
		{"--raw", "\ufeffa\r\n", "|\ufeffa\r", 0, ""},
		{"", longest[72:] + "\r\n", "|" + longest[72:], 0, ""}, // its batch takes the other bytes
		{"", longest + "\r\n", "", 1, fmt.Sprintf("line 1: a record of %d bytes", limit)},
		{"", "a\n" + longest + "x\nb\n", "|a", 1, fmt.Sprintf("line 2: longer than the limit of %d bytes, which is max.message.bytes of topic %s (1 record acknowledged)", limit, topic)},
		{"", longest + longest, "", 1, "line 1: longer"},
		{"", "end\n", "|end", 0, ""},
	} {
		status, _, stderr := ask(t, c.in, strings.Fields("produce --log-level error --topic "+topic+" "+c.flags)...)
		if status != c.status || !strings.Contains(stderr, c.says) || c.says == "" && stderr != "" {
			t.Errorf("%s %.30q: status %d, %q, want %q", c.flags, c.in, status, stderr, c.says)
		}
		if c.records != "" {
			want = append(want, strings.Split(c.records, "\n")...)
		}
	}
	k, err := kgo.NewClient(kgo.SeedBrokers(live.daemon.Address()), kgo.ConsumeTopics(topic))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for !slices.Contains(got, "|end") && ctx.Err() == nil {
		k.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got = append(got, string(r.Key)+"|"+string(r.Value)) })
	}
	if !slices.Equal(got, want) {
		t.Errorf("records\n%.30q, want\n%.30q", got, want)
	}
}

func TestProduceToAPartitionWithHeaders(t *testing.T) {
	takeLive(t)
	const topic = "produce-headers"
	want := func(in, args string, status int, text string) {
		t.Helper()
		got, stdout, stderr := ask(t, in, strings.Fields(args)...)
		if out := strings.Join(strings.Fields(stdout+stderr), " "); got != status || !strings.Contains(out, text) {
			t.Errorf("%s: status %d and %q, want %d and %q", args, got, out, status, text)
		}
	}
	want("", "topics create --partitions 3 "+topic, 0, "")
	defer ask(t, "", "topics", "delete", topic)
	want("a\nb\n", "produce -p 2 -H id=7,8 -H empty= -H none "+topic, 0, "")
	want("c\n", "produce -p 3 "+topic, 1, "has 3 partitions")
	want("c\n", "produce -H id:7 "+topic, 2, "want NAME=VALUE")
	want("", "consume --from-beginning -e -f %p/%h/%s; "+topic, 0, "2/id=7,8,empty=,none=NULL/a;2/id=7,8,empty=,none=NULL/b;")
	want("", "topics describe "+topic, 0, "LOG-START LOG-END 0 1 1 0 1 1 - 0 0 1 1 1 0 1 1 - 0 0 2 1 1 0 1 1 - 0 2")
}

func TestProduceNamesTheTopicThatItCreates(t *testing.T) {
	parallel(t)
	cfg := daemontest.Config(t)
	cfg.AutoCreateTopics = true
	f := &front{t: t, etcd: daemontest.Start(t, cfg).EtcdEndpoints()[0]}
	for _, created := range []bool{true, false} {
		if status, out := f.call("x\n", "produce ordres"); status != 0 || strings.Contains(out, "created topic ordres with 1 partition") != created {
			t.Errorf("status %d and %q, want created %v", status, out, created)
		}
	}
}
