package conformance

import (
	"fmt"
	"iter"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// producerVerdict compares a steady producer's output with the log. Its lists hold record numbers.
type producerVerdict struct {
	sent      int
	failed    []int // the client reported an error
	lost      []int // sent and not stored
	lostAcked []int // acknowledged, and not stored or not at the acknowledged offset
	repeated  []int // stored more than once
	overtaken []int // first stored behind a later record of its partition
	errors    map[string]int
}

func (v producerVerdict) String() string {
	some := func(numbers []int) string {
		if len(numbers) == 0 {
			return "0"
		}
		return fmt.Sprint(len(numbers), " ", numbers[:min(len(numbers), 8)])
	}
	return fmt.Sprintf("sent %d, failed %s %v, lost %s, lost though acknowledged %s, repeated %s, out of order %s",
		v.sent, some(v.failed), v.errors, some(v.lost), some(v.lostAcked), some(v.repeated), some(v.overtaken))
}

// onceInOrder reports whether every record that was sent is stored once, in order.
func (v producerVerdict) onceInOrder() bool {
	return v.sent > 0 && len(v.lost)+len(v.lostAcked)+len(v.repeated)+len(v.overtaken) == 0
}

// wholeLines yields the words of each line that has its line break.
func wholeLines(output string) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		for line := range strings.Lines(output) {
			if words := strings.Fields(line); len(words) >= 2 && strings.HasSuffix(line, "\n") && !yield(words) {
				return
			}
		}
	}
}

// numberOrMinusOne makes a garbled number miss every record.
func numberOrMinusOne(word string) int {
	n, err := strconv.Atoi(word)
	if err != nil {
		return -1
	}
	return n
}

func judgeProducer(name, output string, log map[int][]string) producerVerdict {
	v := producerVerdict{errors: map[string]int{}}
	offsets := map[int][]int{} // by number
	for _, p := range slices.Sorted(maps.Keys(log)) {
		latest := -1
		for offset, value := range log[p] {
			text, ours := strings.CutPrefix(value, name+"/")
			if !ours {
				continue
			}
			n := numberOrMinusOne(text)
			switch {
			case len(offsets[n]) > 0:
				v.repeated = append(v.repeated, n)
			case n < latest:
				v.overtaken = append(v.overtaken, n)
			}
			offsets[n], latest = append(offsets[n], offset), max(latest, n)
		}
	}
	for words := range wholeLines(output) {
		n, last := numberOrMinusOne(words[1]), words[len(words)-1]
		switch words[0] {
		case "sent":
			v.sent = n
		case "failed":
			v.failed = append(v.failed, n)
			v.errors[last]++
		case "acked":
			if len(offsets[n]) == 0 || last != "-1" && !slices.Contains(offsets[n], numberOrMinusOne(last)) {
				v.lostAcked = append(v.lostAcked, n)
			}
		}
	}
	for n := range v.sent {
		if len(offsets[n]) == 0 {
			v.lost = append(v.lost, n)
		}
	}
	return v
}

// consumerVerdict compares the output of a group's only member with the log.
type consumerVerdict struct {
	read, repeated int
	committed      map[int]int64 // the acknowledged commits, if the member prints them
	faults         []string
}

// judgeConsumer reads the output of Member.java or of OldConsumer.java. A member may go back, but
// not behind an acknowledged commit, and it may skip nothing. Without a log only committed is valid.
func judgeConsumer(output string, log map[int][]string) consumerVerdict {
	v := consumerVerdict{committed: map[int]int64{}}
	fault := func(format string, args ...any) { v.faults = append(v.faults, fmt.Sprintf(format, args...)) }
	reached := map[int]int{}
	for words := range wholeLines(output) {
		if len(words) < 3 {
			continue
		}
		p, offset := numberOrMinusOne(words[1]), numberOrMinusOne(words[2])
		if words[0] == "committed" {
			v.committed[p] = int64(offset)
		}
		if len(words) < 4 || log == nil {
			continue
		}
		v.read++
		switch {
		case offset < 0 || offset >= len(log[p]) || log[p][offset] != words[3]:
			fault("read %s at offset %d of partition %d, which Kafka does not have", words[3], offset, p)
		case offset > reached[p]:
			fault("skipped from offset %d to %d of partition %d", reached[p], offset, p)
		case int64(offset) < v.committed[p]:
			fault("read offset %d of partition %d after it had committed %d", offset, p, v.committed[p])
		case offset < reached[p]:
			v.repeated++
		}
		reached[p] = max(reached[p], offset+1)
	}
	for _, p := range slices.Sorted(maps.Keys(log)) {
		if reached[p] < len(log[p]) {
			fault("read %d of the %d records of partition %d", reached[p], len(log[p]), p)
		}
	}
	return v
}

func TestLoadJudgesFindEachFault(t *testing.T) {
	log := map[int][]string{0: {"a/0", "b/0", "a/2", "a/1", "a/2", "a/5"}}
	got := judgeProducer("a", "acked 0 0\nacked 1 -1\nacked 2 4\nacked 3 -1\nfailed 4 Broken\nacked 5 1\nsent 6\n", log)
	want := producerVerdict{sent: 6, failed: []int{4}, lost: []int{3, 4}, lostAcked: []int{3, 5}, repeated: []int{2}, overtaken: []int{1},
		errors: map[string]int{"Broken": 1}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the producer's verdict is %v, want %v", got, want)
	}

	log = map[int][]string{0: {"a", "b"}}
	for output, want := range map[string]string{
		"read 0 0 a\nread 0 0 a\nread 0 1 b\n":                "",
		"read 0 0 a\nread 0 1 x\n":                            "does not have",
		"read 0 1 b\n":                                        "skipped",
		"read 0 0 a\nread 0 1 b":                              "1 of the 2",
		"read 0 0 a\ncommitted 0 1\nread 0 0 a\nread 0 1 b\n": "after it had committed",
	} {
		got := strings.Join(judgeConsumer(output, log).faults, "; ")
		if !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("the faults of %q are %q, want %q", output, got, want)
		}
	}
}
