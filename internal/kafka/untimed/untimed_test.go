package untimed

import (
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/lasting"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/testkit/soak"
)

var asked, now = time.UnixMilli(2000), time.UnixMilli(9000)

// logOf makes a log with a letter for each offset: o is older than the time asked for, n is newer, u has no
// timestamp, and _ is compacted away. 0 and 1 are u and o in the old formats. A fetch has at most width entries.
func logOf(text string, width int, fetches *int) (_ Log, found int64) {
	l := Log{FirstTimed: func() (int64, error) { return int64(strings.IndexAny(text, "on1")), nil }}
	l.Read = func(offset int64) (entries []byte, _ error) {
		*fetches++
		for left := width; offset < int64(len(text)) && left > 0; offset++ {
			timestamp := map[byte]int64{'o': 1000, '1': 1000, 'n': 3000, 'u': -1}[text[offset]]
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
	return l, int64(strings.Index(text+"n", "n"))
}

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
	if got, err := l.Rewind(found, now, now); got != found || err != nil {
		t.Errorf("got %d and %v", got, err)
	}
}

func TestEmptyAnswerProvesNothing(t *testing.T) {
	l, found := logOf("uuu", 0, new(int))
	if _, err := l.Rewind(found, asked, now); !errors.Is(err, lasting.ErrEmpty) {
		t.Errorf("got %v", err)
	}
}
