package logs

import (
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/google/uuid"
)

func TestOnlyTheLatestRemovalsAreRemembered(t *testing.T) {
	d, topic := newDirectories(t.TempDir(), slog.New(slog.DiscardHandler), nil), uuid.UUID{1}
	for number := range int32(5) {
		d.noteRemoval(topic, number)
		at := time.Unix(int64(1000+number), 0)
		if err := os.Chtimes(d.removal(topic, number), at, at); err != nil {
			t.Fatal(err)
		}
	}
	d.trimRemovals(2)
	for number := range int32(5) {
		if got, want := d.wasRemoved(topic, number), number >= 3; got != want {
			t.Errorf("partition %d is remembered: %t", number, got)
		}
	}
}
