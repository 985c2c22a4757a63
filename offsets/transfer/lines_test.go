package transfer_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/transfer"
)

// Names, numbers and offsets of any kind come back from every format; the broker from
// those that have a place for it.
func TestFilesComeBack(t *testing.T) {
	seed := soak.Seed(t)
	rnd := rand.New(rand.NewPCG(seed, 1))
	groups := []string{"g", "my group", "a/b", "%", "%41", "ü:1", "..", "x:y", "-"}
	var want []transfer.Line
	for i := range 200 {
		l := transfer.Line{Group: groups[rnd.IntN(len(groups))], Topic: fmt.Sprintf("t.%d-_", i), Partition: rnd.Int32(), Offset: rnd.Int64()}
		if rnd.IntN(2) == 0 {
			broker := rnd.Int32()
			l.Broker = &broker
		}
		want = append(want, l)
	}
	slices.SortFunc(want, transfer.CompareLines)
	for _, f := range []transfer.Format{transfer.FormatLines, transfer.FormatPlain, transfer.FormatJSON} {
		var b strings.Builder
		if err := transfer.Write(&b, f, want); err != nil {
			t.Fatal(err)
		}
		got, _, err := transfer.Parse(strings.NewReader(b.String()), "")
		if err != nil || len(got) != len(want) {
			t.Fatalf("%s: %d lines, %v", f, len(got), err)
		}
		for i, l := range got {
			w := want[i]
			if l.Group != w.Group {
				t.Errorf("%s: group %q, want %q", f, l.Group, w.Group)
			}
			broker := show(w.Broker)
			if f == transfer.FormatPlain {
				broker = "-"
			}
			if l.Topic != w.Topic || l.Partition != w.Partition || l.Offset != w.Offset || show(l.Broker) != broker {
				t.Errorf("%s: %+v, want %+v", f, l, w)
			}
		}
	}
}

// A file is read as a whole or refused, with the lines that are wrong.
func TestFilesRefused(t *testing.T) {
	const good = "/consumers/g/offsets/t/0:1\n"
	for text, says := range map[string]string{
		good + "/consumers/g/offsets/t/1:abc\nxx\n":       `line 2: offset "abc" is not a number; line 3: "xx"`,
		"/consumers/g/offsets/t/0:-1\n":                   "-1 is not an offset",
		"/consumers/g/offsets/t/0:\n":                     "is not a number",
		"/consumers/g/offsets/t/x:1\n":                    "partition",
		"/consumers/g/offsets/t/1-:1\n":                   "partition",
		"/consumers/g/offsets/t/-1:1\n":                   "partition",
		"/consumers/g/owners/t/0:1\n":                     "not the path of an offset",
		"/consumers/g/offsets/a b/0:1\n":                  "topic",
		"/consumers/g/offsets/t/0:99999999999999999999\n": "is not a number",
		strings.Repeat("x\n", 9):                          "and 4 more",
		`{"version":2,"offsets":[]}`:                      "version 2",
		`{"version":1,"offsets":[]} {}`:                   "something follows",
		`{"version":1,"offsets":[],"more":1}`:             "more",
		`{"version":1,"offsets":[{"group":"g"}]}`:         "entry 1",
		`{"version":1,"offsets":[`:                        "JSON",
		`{"version":1,"offsets":[{"group":"g","topic":"t","partition":0,"offset":1,"store":"x"}]}`: `store "x"`,
	} {
		got, _, err := transfer.Parse(strings.NewReader(text), "")
		if !errors.Is(err, transfer.ErrFormat) || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: %v, %v; want %q", text, got, err, says)
		}
	}
	for text, n := range map[string]int{good: 1, good + "\n \n": 1, strings.ReplaceAll(good, "\n", "\r\n"): 1} {
		if got, _, err := transfer.Parse(strings.NewReader(text), ""); err != nil || len(got) != n {
			t.Errorf("%q: %v, %v", text, got, err)
		}
	}
}

func FuzzRead(f *testing.F) {
	f.Add("/consumers/g/offsets/t/1-0:1\n\n")
	f.Add(`{"version":1,"offsets":[{"group":"g","topic":"t","partition":0,"offset":1}]}`)
	f.Add("GROUP,TOPIC,PARTITION,OFFSET\n\"g\n\",t,0,1\n")
	f.Add("GROUP TOPIC PARTITION NEW-OFFSET\na b   t 0 1\n")
	f.Fuzz(func(t *testing.T, text string) {
		got, _, err := transfer.Parse(strings.NewReader(text), "")
		if err != nil && !errors.Is(err, transfer.ErrFormat) {
			t.Errorf("%v", err)
		}
		for _, l := range got {
			if err == nil && (l.Offset < 0 || l.Partition < 0) {
				t.Errorf("read %+v", l)
			}
		}
	})
}

func TestParseZooKeeper(t *testing.T) {
	for text, want := range map[string]string{
		"a:2181":                 "[a:2181] ",
		"a":                      "[a:2181] ",
		"a:1,b:2/kafka/prod":     "[a:1 b:2] /kafka/prod",
		"[::1]:2182/k/":          "[[::1]:2182] /k",
		"[2001:db8::7]":          "[[2001:db8::7]:2181] ",
		"2001:db8::7/":           "[[2001:db8::7]:2181] ",
		"[fe80::1]:1,[::1]:2/k8": "[[fe80::1]:1 [::1]:2] /k8",
	} {
		servers, chroot, err := transfer.ParseZooKeeper(text)
		if got := fmt.Sprint(servers, " ", chroot); err != nil || got != want {
			t.Errorf("%q: %q, %v; want %q", text, got, err, want)
		}
	}
	for _, text := range []string{"", "/k", "a:x", "a:0", "a:99999", "a:1,", "a:1//k"} {
		if servers, chroot, err := transfer.ParseZooKeeper(text); err == nil {
			t.Errorf("%q: %v %q", text, servers, chroot)
		}
	}
}
