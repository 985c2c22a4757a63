package untimed

import (
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/testkit/soak"
)

var asked, now = time.UnixMilli(2000), time.UnixMilli(9000)

// logOf makes a log with a letter for each offset: o is older than the time asked for, n is newer, u has no
// timestamp, and _ is compacted away. 0 and 1 are u and o in the old formats. A fetch has at most width entries.
func logOf(text string, width int, fetches *int) (_ Log, answer int64) {
	l := Log{End: int64(len(text))}
	l.Search = func(timestamp int64) (int64, error) {
		return int64(strings.IndexAny(text, lettersFrom(timestamp))), nil
	}
	l.MaxTimestamp = func() (int64, error) {
		largest := int64(-1)
		for letter, timestamp := range timestamps {
			if strings.IndexByte(text, letter) >= 0 {
				largest = max(largest, timestamp)
			}
		}
		return largest, nil
	}
	l.Read = func(offset int64) (entries []byte, _ error) {
		*fetches++
		for left := width; offset < int64(len(text)) && left > 0; offset++ {
			timestamp := timestamps[text[offset]]
			var entry []byte
			switch text[offset] {
			case '_':
				continue
			case '0', '1':
				entry = make([]byte, 34)
				entry[11], entry[atMagic] = 22, text[offset]-'0'
				binary.BigEndian.PutUint64(entry[oldHeaderSize:], uint64(timestamp))
			default:
				b := recordbatch.Builder{MaxBytes: 1 << 10}
				b.Add(timestamp, nil, nil)
				entry = b.Finish()
			}
			binary.BigEndian.PutUint64(entry, uint64(offset))
			entries, left = append(entries, entry...), left-1
		}
		return entries, nil
	}
	return l, int64(strings.Index(text, "n"))
}

// O is older than the time too, but later than o.
var timestamps = map[byte]int64{'o': 1000, '1': 1000, 'O': 1500, 'n': 3000, 'u': -1, '0': -1}

// lettersFrom returns the letters of the records from a time on.
func lettersFrom(timestamp int64) (letters string) {
	for letter, at := range timestamps {
		if at >= timestamp {
			letters += string(letter)
		}
	}
	return letters
}

// asKafka28 makes l a log whose broker does not tell its largest timestamp.
func asKafka28(l *Log) { l.MaxTimestamp = func() (int64, error) { return -1, nil } }

func TestRewind(t *testing.T) {
	for text, want := range map[string]int64{
		"": 0, "ooo": 3, "oon": 2, "uuu": 0, "uun": 0, "oouu": 2, "ouunu": 1, "uuo": 3, "uuouun": 3, "nuu": 0,
		"oo__n": 4, "___n": 3, "__uun": 2, "o_u_n": 2, "000": 0, "0011": 4, "1100n": 2,
	} {
		for _, width := range []int{1, 100} {
			l, found := logOf(text, width, new(int))
			if got, err := l.Rewind(found, asked, now); got != want || err != nil {
				t.Errorf("%q in fetches of %d: got %d and %v, want %d", text, width, got, err, want)
			}
		}
	}
}

func TestRewindSkipsNoRecordOfUnknownAge(t *testing.T) {
	rng := rand.New(rand.NewPCG(soak.Seed(t), 0))
	for range 2000 {
		var text string
		for range rng.IntN(8) {
			text += strings.Repeat(string("ou_"[rng.IntN(3)]), rng.IntN(20))
		}
		l, found := logOf(text+"n", 1+rng.IntN(5), new(int))
		got, err := l.Rewind(found, asked, now)
		skipped := strings.Contains(text[:got], "u") && strings.LastIndex(text[:got], "u") > strings.LastIndex(text, "o")
		if err != nil || skipped || !strings.Contains(text, "u") && got != found {
			t.Fatalf("%q: got %d and %v", text, got, err)
		}
	}
}

// searchAsKafka plays Kafka's search in segments of logOf's letters, and returns the offset or -1. Kafka looks only
// into the first segment whose latest timestamp, or else whose file's time, is not too early. conformance confirms that.
func searchAsKafka(segments []string, fileIsLate func(segment int) bool, late string) int64 {
	base := 0
	for i, s := range segments {
		at := strings.IndexAny(s, late)
		if at >= 0 {
			return int64(base + at)
		}
		if !strings.ContainsAny(s, "oOn") && fileIsLate(i) {
			break
		}
		base += len(s)
	}
	return -1
}

// searchOf is Log.Search for searchAsKafka. late tells which files were written after the time asked for. All were written after the older records' times.
func searchOf(segments []string, late []bool) func(int64) (int64, error) {
	return func(timestamp int64) (int64, error) {
		fileIsLate := func(i int) bool { return late[i] || timestamp <= timestamps['O'] }
		return searchAsKafka(segments, fileIsLate, lettersFrom(timestamp)), nil
	}
}

func TestSearchSkipsNoLaterRecordInAnyOrder(t *testing.T) {
	rng := rand.New(rand.NewPCG(soak.Seed(t), 0))
	missed := 0
	for range 3000 {
		segments, late := make([]string, 1+rng.IntN(6)), []bool{}
		for i := range segments {
			for range 1 + rng.IntN(3) {
				length := 1 + rng.IntN([]int{3, 20, 600}[rng.IntN(3)])
				segments[i] += strings.Repeat(string("uuuooOn_"[rng.IntN(8)]), length)
			}
			late = append(late, rng.IntN(2) == 0)
		}
		segments[len(segments)-1] += string("uoOn"[rng.IntN(4)]) // the last record is never compacted away
		text := strings.Join(segments, "")
		l, first := logOf(text, 1+rng.IntN(30), new(int))
		l.Search = searchOf(segments, late)
		if rng.IntN(2) == 0 {
			asKafka28(&l)
		}
		found, _ := l.Search(asked.UnixMilli())
		if found != first {
			missed++
		}
		if got, err := l.Rewind(found, asked, now); err != nil || first >= 0 && got > first {
			t.Fatalf("segments %q: Kafka finds %d, the first later record is %d, and the result is %d and %v", segments, found, first, got, err)
		}
	}
	if missed == 0 {
		t.Error("Kafka has never missed a record")
	}
}

func TestLateRecordHidesNoOther(t *testing.T) {
	long := func(letter string) string { return strings.Repeat(letter, 100_000) }
	for _, c := range []struct {
		name     string
		segments []string
		want     int64
	}{
		{"after a segment without timestamps", []string{"uuu", "nnno"}, 0},
		{"among older records", []string{"oo", "uuu", "oonnno"}, 7},
		{"after a long history", []string{long("o") + "O", "uuu", "onnno"}, 100_005},
		{"beyond the limit of the scan", []string{"uuu", long("o") + "no"}, 10 * maxScanFetches},
	} {
		l, _ := logOf(strings.Join(c.segments, ""), 10, new(int))
		l.Search = searchOf(c.segments, []bool{true, true, true})
		if got, err := l.Rewind(-1, asked, now); got != c.want || err != nil {
			t.Errorf("%s: got %d and %v, want %d", c.name, got, err, c.want)
		}
	}
}

func TestIdleLogNeedsNoLongScanAtKafka28(t *testing.T) {
	fetches := 0
	l, found := logOf(strings.Repeat("o", 1<<20)+"O", 10, &fetches)
	asKafka28(&l)
	if got, err := l.Rewind(found, asked, now); got != l.End || err != nil || fetches > 2 {
		t.Errorf("got %d and %v after %d fetches", got, err, fetches)
	}
}

func TestSearchSkipsNoRecordThatWasWrittenAfterTheTime(t *testing.T) {
	rng := rand.New(rand.NewPCG(soak.Seed(t), 0))
	missed := 0
	for range 5000 {
		// The records from the offset boundary on are written after the time.
		segments, text, boundary := make([]string, 1+rng.IntN(6)), "", rng.IntN(100)
		var late []bool
		for i := range segments {
			for range 1 + rng.IntN(2) {
				kind := rng.IntN(5)
				if i == len(segments)-1 {
					kind %= 4 // the last segment is never compacted
				}
				for range 1 + rng.IntN(20) {
					letter := string("uuoo_"[kind])
					if letter == "o" && len(text) >= boundary {
						letter = "n"
					}
					segments[i] += letter
					text += letter
				}
			}
			copied := rng.IntN(10) == 0 // as after a reassignment
			late = append(late, len(text) > boundary || copied)
		}
		l, first := logOf(text, 1+rng.IntN(30), new(int))
		l.Search = searchOf(segments, late)
		found, _ := l.Search(asked.UnixMilli())
		if found != first {
			missed++
		}
		got, err := l.Rewind(found, asked, now)
		if err != nil || int(got) > boundary && strings.Trim(text[boundary:got], "_") != "" {
			t.Fatalf("segments %q, written after the time from %d on: Kafka finds %d, and the result is %d and %v", segments, boundary, found, got, err)
		}
	}
	if missed == 0 {
		t.Error("Kafka has never missed a record")
	}
}

func TestRewindFindsTheRecordThatKafkaHasMissed(t *testing.T) {
	text := strings.Repeat("u", 1000) + strings.Repeat("o", 1000) + strings.Repeat("n", 1000)
	l, want := logOf(text, 10, new(int))
	l.Search = func(int64) (int64, error) { return -1, nil }
	if got, err := l.Rewind(-1, asked, now); got != want || err != nil {
		t.Errorf("got %d and %v, want %d", got, err, want)
	}
}

func TestRewindNeedsFewFetches(t *testing.T) {
	const n = 1 << 20
	o, u := strings.Repeat("o", n), strings.Repeat("u", n)
	for _, c := range []struct {
		text       string
		want, most int
	}{{o, n, 1}, {u, 0, 2}, {o + u, n, 50}} {
		fetches := 0
		l, found := logOf(c.text, 10, &fetches)
		if got, err := l.Rewind(found, asked, now); got != int64(c.want) || err != nil || fetches > c.most {
			t.Errorf("got %d and %v after %d fetches, want %d after at most %d", got, err, fetches, c.want, c.most)
		}
	}
}

func TestNoRecordIsFromTheFuture(t *testing.T) {
	l, found := logOf("uuu", 1, new(int))
	if got, err := l.Rewind(found, now, now); got != l.End || err != nil {
		t.Errorf("got %d and %v", got, err)
	}
}

func TestEmptyAnswerProvesNothing(t *testing.T) {
	l, found := logOf("uuu", 0, new(int))
	if _, err := l.Rewind(found, asked, now); !errors.Is(err, retrylog.ErrEmpty) {
		t.Errorf("got %v", err)
	}
}
