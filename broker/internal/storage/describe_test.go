package storage

import "testing"

// Where an epoch ended, by Kafka's rules: also for one that has no record, or is older
// than the log.
func TestEpochEnd(t *testing.T) {
	log := epochs{{2, 10}, {4, 20}, {7, 25}}
	for _, c := range []struct {
		led, epoch, known int32
		end               int64
	}{
		{7, -1, -1, -1},
		{7, 0, 0, 10},
		{7, 2, 2, 20},
		{7, 3, 2, 20},
		{7, 4, 4, 25},
		{7, 6, 4, 25},
		{7, 7, 7, 30},
		{7, 8, -1, -1},
		{9, 7, 7, 30}, // epoch 9 begins where the log ends
		{9, 8, 7, 30},
		{9, 9, 9, 30},
		{9, 10, -1, -1},
	} {
		l := &Log{epochs: log}
		l.end.Store(30)
		if known, end := l.EpochEnd(c.epoch, c.led); known != c.known || end != c.end {
			t.Errorf("epoch %d, led under %d: %d ends at %d, want %d and %d", c.epoch, c.led, known, end, c.known, c.end)
		}
	}
	if known, end := (&Log{}).EpochEnd(3, 5); known != 3 || end != 0 {
		t.Errorf("empty log: %d ends at %d", known, end)
	}
}
