package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// transferLimit bounds one transfer of all records.
const transferLimit = 3 * time.Minute

// separator stands between key and value of a line.
const separator = ":"

// words of which the values are made. Text compresses: noise would not, and one
// line over and over would too well.
var words = strings.Fields("partition owner lease broker consumer group offset record topic watch commit claim release session fence " +
	"revision member share range slice stream deliver segment append sync batch recover truncate header index epoch leader")

// keyedLines returns lines of about 100 bytes, the same at every call.
func keyedLines(records int) (lines []byte) {
	random := rand.New(rand.NewPCG(1, 2))
	var value []byte
	for i := range records {
		key := fmt.Sprintf("key-%05d", random.IntN(100_000))
		value = fmt.Appendf(value[:0], "%d", i)
		for len(value) < 82 {
			value = append(append(value, ' '), words[random.IntN(len(words))]...)
		}
		lines = fmt.Appendf(lines, "%s%s%s\n", key, separator, value)
	}
	return lines
}

// fill makes a topic with records in it.
func (d *daemon) fill(ctx context.Context, topic string, records int) error {
	if err := d.createTopic(ctx, topic, partitions); err != nil {
		return err
	}
	return d.produce(ctx, topic, records)
}

func (d *daemon) produce(ctx context.Context, topic string, records int) error {
	path := filepath.Join(d.b.dir, "lines")
	if err := os.WriteFile(path, keyedLines(records), 0o600); err != nil {
		return err
	}
	_, err := d.b.capture(ctx, transferLimit, "producer", append(d.kcat(topic), "-l", path)...)
	return err
}

func (d *daemon) kcat(topic string) []string {
	return []string{"kcat", "-P", "-b", d.kafka, "-t", topic, "-K", separator}
}
