package produce

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

func TestASetIsSplitOnlyIfKafkaTakesEachRecord(t *testing.T) {
	now := time.Unix(1e9, 0)
	plain, set := recordbatch.Builder{MaxBytes: math.MaxInt}, recordbatch.Builder{}
	plain.Add(now.UnixMilli(), []byte("k"), nil)
	plain.Add(now.UnixMilli()-5000, nil, make([]byte, 2000))
	if err := set.AddCompressed(recordbatch.Gzip, &plain); err != nil {
		t.Fatal(err)
	}
	asked := check{bytes: set.Finish()}
	type values = map[string]string
	for _, c := range []struct {
		settings values
		want     error
	}{
		{values{"max.message.bytes": "1000"}, nil},
		{values{"max.message.bytes": "1000", "compression.type": "uncompressed"}, kerr.MessageTooLarge},
		{values{"segment.bytes": "80"}, kerr.RecordListTooLarge},
		{values{"cleanup.policy": "compact,delete"}, kerr.InvalidRecord},
		{values{"message.timestamp.before.max.ms": "1000"}, kerr.InvalidTimestamp},
		{values{"message.timestamp.after.max.ms": "1000"}, nil},
		{values{"message.timestamp.difference.max.ms": "1000"}, kerr.InvalidTimestamp},
		{values{"message.timestamp.difference.max.ms": "1000", "message.timestamp.type": "LogAppendTime"}, nil},
	} {
		if got := asked.verdict(upstream.Settings{Values: c.settings}, now); !errors.Is(got, c.want) {
			t.Errorf("%v: got %v, want %v", c.settings, got, c.want)
		}
	}
}
