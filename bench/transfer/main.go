// Command transfer is one franz-go client that produces to, or fetches from, one topic
// as fast as it can, or at a rate, and says what it had per second. It is a process of its own, so that its
// CPU time can be told from that of the server. Package figures starts it; it is of use alone, too:
//
//	go run ./transfer -topic T -partitions 12 produce
//	go run ./transfer -topic T -partitions 12 fetch
//
//	main.go      flags, output
//	meter.go     what is counted, from one moment to another
//	records.go   what the records are
//	produce.go   records, as an application has them
//	prepared.go  the same batches again and again, and batches that nobody decodes: next to no CPU time
//	fetch.go     partitions that are assigned, from their start, round and round
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
)

// options are the flags, which explain them.
type options struct {
	broker     string
	topic      string
	partitions int
	size       int
	acks       string
	legacy     string
	prepared   bool
	records    int64
	rate       int
	warm       time.Duration
	long       time.Duration
	pid        int
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "transfer:", err)
		os.Exit(1)
	}
}

func parseFlags() (o options, verb string, err error) {
	flag.StringVar(&o.broker, "broker", "127.0.0.1:9092", "`HOST:PORT` of the server")
	flag.StringVar(&o.topic, "topic", "", "`NAME` of the topic, which must exist")
	flag.IntVar(&o.partitions, "partitions", 1, "partitions of the topic; all get the same number of records")
	flag.IntVar(&o.size, "size", 1000, "bytes of a record's value; it has no key")
	flag.StringVar(&o.acks, "acks", "all", "all (idempotent) or 1")
	flag.StringVar(&o.legacy, "legacy", "", "send the requests of Kafka `0.8` or 0.10")
	flag.BoolVar(&o.prepared, "prepared", false, "produce batches that were made before, or fetch without decoding records")
	flag.Int64Var(&o.records, "records", 0, "produce so many records, however long that takes")
	flag.IntVar(&o.rate, "rate", 0, "produce so many records each second, and say how long their acknowledgement took; 0 for as many as possible")
	flag.DurationVar(&o.warm, "warm", 300*time.Millisecond, "time that is not counted")
	flag.DurationVar(&o.long, "long", 3*time.Second, "time that is counted after it")
	flag.IntVar(&o.pid, "pid", 0, "take the CPU time of this process, too")
	flag.Parse()
	switch {
	case flag.NArg() != 1 || flag.Arg(0) != "produce" && flag.Arg(0) != "fetch":
		err = errors.New("say produce or fetch, after the flags")
	case o.topic == "":
		err = errors.New("-topic is needed")
	case o.acks != "all" && o.acks != "1":
		err = errors.New("-acks is all or 1")
	case min(o.partitions, o.size) < 1 || o.records < 0 || o.rate < 0 || o.warm < 0 || o.long <= 0:
		err = errors.New("-partitions and -size must be at least 1, -records, -rate and -warm at least 0, -long more")
	case o.legacy != "" && o.legacy != "0.8" && o.legacy != "0.10":
		err = errors.New("-legacy is 0.8 or 0.10")
	case o.prepared && (o.rate > 0 || o.legacy != ""):
		err = errors.New("-rate and -legacy are not for prepared batches")
	}
	return o, flag.Arg(0), err
}

func run() error {
	o, verb, err := parseFlags()
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	do := map[string]func(context.Context, options) (*result, error){
		"produce": produce, "produce prepared": producePrepared, "fetch": fetch, "fetch prepared": fetchPrepared}
	if o.prepared {
		verb += " prepared"
	}
	r, err := do[verb](ctx, o)
	if err != nil {
		return fmt.Errorf("%s: %w", verb, err)
	}
	return json.NewEncoder(os.Stdout).Encode(r)
}

// client has what all four have in common. Limits are wide, so that it is the server that
// decides how much is under way.
func (o options) client(more ...kgo.Opt) (*kgo.Client, error) {
	opts := append([]kgo.Opt{kgo.SeedBrokers(o.broker), kgo.ClientID("transfer"), kgo.MetadataMinAge(100 * time.Millisecond)}, more...)
	if versions := map[string]func() *kversion.Versions{"0.8": kversion.V0_8_2, "0.10": kversion.V0_10_0}[o.legacy]; versions != nil {
		opts = append(opts, kgo.MaxVersions(versions()))
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return nil, fmt.Errorf("client: %w", err)
	}
	return cl, nil
}
