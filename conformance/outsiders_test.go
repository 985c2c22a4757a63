package conformance

import (
	"crypto/md5"
	"encoding/hex"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

var outsideKafka = flag.String("kafka", "", "TestOutsiders: the address of another broker that takes Muster's place")

// The programs in peers/ have one command line, `write ADDRESS` and `read ADDRESS`, and read
// lines of words. One to write:
//
//	codec topic partition timestamp key value [name=value]...
//
// for which they print `topic partition offset` if they are told of the offset. One to read:
//
//	group topic partition offset count
//
// where the partitions of a group are read together, offset -2 is the beginning, and a count of 0 says that
// the topic, which is its group, is refused: the program waits for an error. They print each record as
//
//	topic partition offset timestamp key value [name=value]...
//
// and what goes wrong as `group error …`. Bytes are "-" for null, else "x" with hex digits, or,
// in what is printed of more than 64 bytes, "md5:" with those of their sum. A time that a client cannot tell is "?".

// outRecord is a record on its way through outside clients.
type outRecord struct {
	codec      string // of its batch, for its writer
	topic      string
	partition  int32
	offset     int64
	timestamp  int64 // ms since 1970, or -1
	key, value []byte
	headers    []outHeader
}

type outHeader struct {
	name  string
	value []byte
}

// outSpan is a part of a partition that is read.
type outSpan struct {
	topic     string
	partition int32
	from      int64 // -2 is the beginning
	count     int
}

// refused tells whether the client is expected to get an error.
func (s outSpan) refused() bool { return s.count == 0 }

func (s outSpan) group() string {
	if s.refused() {
		return s.topic
	}
	return "all"
}

func (s outSpan) String() string {
	return fmt.Sprintf("%s %s %d %d %d", s.group(), s.topic, s.partition, s.from, s.count)
}

func outBytes(b []byte) string {
	if len(b) > 64 {
		return fmt.Sprintf("md5:%x", md5.Sum(b))
	}
	return wholeBytes(b)
}

func wholeBytes(b []byte) string {
	if b == nil {
		return "-"
	}
	return "x" + hex.EncodeToString(b)
}

func (r outRecord) String() string {
	stamp := "?"
	if r.timestamp != noClock {
		stamp = fmt.Sprint(r.timestamp)
	}
	return fmt.Sprintf("%s %d %d %s %s %s%s", r.topic, r.partition, r.offset, stamp, outBytes(r.key), outBytes(r.value), r.headerWords())
}

func (r outRecord) headerWords() string {
	var out strings.Builder
	for _, h := range r.headers {
		fmt.Fprintf(&out, " %s=%s", outBytes([]byte(h.name)), outBytes(h.value))
	}
	return out.String()
}

// order is the line by which a program is told to write a record.
func (r outRecord) order() string {
	return fmt.Sprintf("%s %s %d %d %s %s%s", r.codec, r.topic, r.partition, r.timestamp, wholeBytes(r.key), wholeBytes(r.value), r.headerWords())
}

const (
	noStamp = -1 // the timestamp of a record that has none
	noClock = -2 // of one that is read by a client that knows of none
	now     = -3 // of one whose writer takes the time itself
)

// outTable is what every client writes to each of its topics. The second partition is read from
// its second record on, which lies in the middle of a batch.
func outTable(began time.Time) []outRecord {
	every := make([]byte, 256)
	for i := range every {
		every[i] = byte(i)
	}
	random := rand.NewChaCha8([32]byte{7})
	noise := make([]byte, 40_000)
	random.Read(noise)
	text := []byte(strings.Repeat("Each partition has exactly one owner. ", 4_000)) // more than a block of any codec
	stamp := began.Add(-time.Hour).UnixMilli()
	return []outRecord{
		{partition: 0, timestamp: stamp},
		{partition: 0, timestamp: stamp + 1, value: []byte{}},
		{partition: 0, timestamp: stamp - 5_000, key: []byte{}, value: []byte("empty key")},
		{partition: 0, timestamp: stamp + 2, key: []byte("key"), headers: []outHeader{{"a", []byte("1")}, {"b", []byte("2")}, {"a", []byte("3")}}},
		{partition: 0, timestamp: stamp + 70_000, key: []byte("key"), value: []byte("value")},
		{partition: 0, timestamp: stamp + 3, key: every, value: every, headers: []outHeader{{"größe", every[250:]}, {"empty", []byte{}}, {"null", nil}}},
		{partition: 1, timestamp: stamp, key: []byte("0"), value: []byte("is not read")},
		{partition: 1, timestamp: stamp + 1, key: []byte("1"), value: text, headers: []outHeader{{"a", []byte("1")}}},
		{partition: 1, timestamp: stamp + 1, key: []byte("2"), value: noise},
		{partition: 1, timestamp: stamp + 2, key: []byte("3"), value: []byte("last")},
	}
}

// outsider is a client that is not ours.
type outsider struct {
	client, version string
	codecs          []string                                              // that it writes
	write           func(o *outside, records []outRecord) (told []string) // nil for one that only reads
	silent          bool                                                  // its producer does not tell of offsets
	writes          func(r *outRecord)                                    // leaves what it can write of a record, nil if that is all
	read            func(o *outside, spans []outSpan) (lines []string)    // nil for one that only writes
	reads           func(r *outRecord)                                    // leaves what it can read of a record, nil if that is all
	refuses         map[string]string                                     // what it says of topics with a codec that it cannot read
	short           bool                                                  // it is cheap to install, and takes part in the short run
}

func (c *outsider) takesPart() bool { return c.short || soaking() }

func (c *outsider) String() string { return c.client + "-" + c.version }

func (c *outsider) topic(codec string) string { return c.String() + "-" + codec }

// outside is where a client runs, and the broker that it is given.
type outside struct {
	*sandbox
	kafka string
}

// outLog is what clients have written, by topic.
type outLog struct {
	mu     sync.Mutex
	topics map[string][]outRecord
}

// orders are the records for all of a client's topics, and what then stands in the log.
func (c *outsider) orders(table []outRecord) (orders, logged []outRecord) {
	for _, codec := range c.codecs {
		next := map[int32]int64{}
		for _, r := range table {
			r.codec, r.topic, r.offset = codec, c.topic(codec), next[r.partition]
			next[r.partition]++
			orders = append(orders, r)
			if c.writes != nil {
				c.writes(&r)
			}
			logged = append(logged, r)
		}
	}
	return orders, logged
}

// wanted is what a client shall read, and how. Of the topics that it refuses alike it tries one.
func (l *outLog) wanted(c *outsider) (spans []outSpan, lines []string) {
	refused := map[string]bool{}
	for _, topic := range slices.Sorted(maps.Keys(l.topics)) {
		records := l.topics[topic]
		if says, is := c.refuses[records[0].codec]; is {
			if !refused[says] {
				refused[says] = true
				spans, lines = append(spans, outSpan{topic: topic, from: -2}), append(lines, topic+" error "+says)
			}
			continue
		}
		zero, one := outSpan{topic: topic, from: -2}, outSpan{topic: topic, partition: 1, from: 1}
		for _, r := range records {
			switch {
			case r.partition == 0:
				zero.count++
			case r.offset >= one.from:
				one.count++
			default:
				continue
			}
			if c.reads != nil {
				c.reads(&r)
			}
			lines = append(lines, r.String())
		}
		spans = append(spans, zero, one)
	}
	return spans, lines
}

// Every client writes with each codec that it has, and reads what every other wrote.
func TestOutsiders(t *testing.T) {
	soakOnly(t, besideTheGate)
	address := *outsideKafka
	if address == "" {
		c := newCluster(newSandbox(t))
		c.startDaemon()
		address = c.kafka
	}
	table, records := newPeerTable(t), outTable(time.Now())
	written := outLog{topics: map[string][]outRecord{}}
	createTopics(&outside{newSandbox(t), address})
	t.Run("write", func(t *testing.T) {
		for _, c := range outsiders {
			if c.write == nil || !c.takesPart() {
				continue
			}
			t.Run(c.String(), func(t *testing.T) {
				t.Parallel()
				table.doesIn(t, c.client, c.version, "writes "+strings.Join(c.codecs, ", "), func() []string {
					o := &outside{newSandbox(t), address}
					orders, logged := c.orders(records)
					told, want := c.write(o, orders), []string(nil)
					for _, r := range logged {
						if !c.silent {
							want = append(want, fmt.Sprintf("%s %d %d", r.topic, r.partition, r.offset))
						}
					}
					o.tellTime(logged)
					written.add(logged)
					return unlike(told, want)
				})
			})
		}
	})
	t.Run("read", func(t *testing.T) {
		for _, c := range outsiders {
			if c.read == nil || !c.takesPart() {
				continue
			}
			t.Run(c.String(), func(t *testing.T) {
				t.Parallel()
				table.doesIn(t, c.client, c.version, fmt.Sprintf("reads %d topics", len(written.topics)), func() []string {
					spans, want := written.wanted(c)
					return unlike(c.read(&outside{newSandbox(t), address}, spans), want)
				})
			})
		}
	})
}

// The table to which docs/compatibility.md links has a row for each client.
func TestClientsPage(t *testing.T) {
	page, err := os.ReadFile("../docs/testdata/clients.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range outsiders {
		if row := fmt.Sprintf("\n| %s | %s | %s | ", c.client, c.version, strings.Join(c.codecs, ", ")); !strings.Contains(string(page), row) {
			t.Errorf("docs/testdata/clients.txt has no row that begins with %q", row[1:])
		}
	}
}

func (l *outLog) add(records []outRecord) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range records {
		l.topics[r.topic] = append(l.topics[r.topic], r)
	}
}

// unlike tells how the lines of each topic and partition differ from those wanted, in order.
func unlike(got, want []string) (wrong []string) {
	key := func(line string) string {
		words := strings.Fields(line)
		return strings.Join(words[:min(2, len(words))], " ")
	}
	lines := map[string][2][]string{}
	for i, list := range [][]string{got, want} {
		for _, l := range list {
			both := lines[key(l)]
			both[i] = append(both[i], l)
			lines[key(l)] = both
		}
	}
	for _, both := range lines {
		if !slices.Equal(both[0], both[1]) {
			wrong = append(wrong, "got:\n  "+strings.Join(both[0], "\n  ")+"\nwant:\n  "+strings.Join(both[1], "\n  "))
		}
	}
	slices.Sort(wrong)
	return wrong
}
