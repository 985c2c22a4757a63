package demo

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// What a writer prints. After a failed commit it prints the error.
const saysWritten, saysCommitted = "written", "committed"

// transactionTimeout outlasts every scene, so that only a successor aborts a transaction.
const transactionTimeout = 5 * time.Minute

func newProducer(broker string, opts ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(append(opts, kgo.SeedBrokers(broker), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.UnknownTopicRetries(-1), kgo.ProducerBatchCompression(kgo.NoCompression()))...)
}

// writeEach writes each value in a request of its own.
func writeEach(ctx context.Context, cl *kgo.Client, topic string, values ...string) error {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	for _, v := range values {
		if err := cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(v)}).FirstErr(); err != nil {
			return fmt.Errorf("produce to %s: %w", topic, err)
		}
	}
	return nil
}

// runWriter is the program of a child that writes one transaction, and commits it at a line on stdin.
func runWriter(ctx context.Context, r role, stdin io.Reader, stdout io.Writer) error {
	cl, err := newProducer(r.Broker, kgo.ClientID(r.Name), kgo.TransactionalID(r.TransactionalID), kgo.TransactionTimeout(transactionTimeout))
	if err != nil {
		return err
	}
	defer cl.Close()
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	if err := writeEach(ctx, cl, r.Topic, r.Values...); err != nil {
		return err
	}
	fmt.Fprintln(stdout, saysWritten)
	if _, err := stdin.Read(make([]byte, 1)); err != nil {
		return err
	}
	result := saysCommitted
	if err := cl.EndTransaction(ctx, kgo.TryCommit); err != nil {
		result = err.Error()
	}
	fmt.Fprintln(stdout, result)
	<-ctx.Done()
	return nil
}

// A talker is a child whose lines of output a scene reads.
type talker struct {
	*process
	name string
	mu   sync.Mutex
	text []byte
}

func (t *talker) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, p...)
	return len(p), nil
}

// lines returns the whole lines so far.
func (t *talker) lines() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	lines := strings.Split(string(t.text), "\n")
	return lines[:len(lines)-1]
}

// await waits until the child has printed a line.
func (t *talker) await(ctx context.Context, line string) error {
	return waitFor(ctx, func(context.Context) error {
		if lines := t.lines(); !slices.Contains(lines, line) {
			return fmt.Errorf("%s has printed %q, without %q", t.name, lines, line)
		}
		return nil
	})
}

// commit tells a writer to commit, and returns what it says then.
func (t *talker) commit(ctx context.Context) (result string, err error) {
	_, _ = fmt.Fprintln(t.stdin) // spawn reports a child that has ended
	err = waitFor(ctx, func(context.Context) error {
		lines := t.lines()
		if len(lines) < 2 {
			return fmt.Errorf("%s has not ended its transaction", t.name)
		}
		result = lines[1]
		return nil
	})
	return result, err
}

// lossyNetwork breaks a connection at the response to the second Produce request. The daemon has
// stored the record by then.
type lossyNetwork struct{ requests atomic.Int32 }

func (n *lossyNetwork) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &lossyConn{Conn: conn, network: n}, nil
}

type lossyConn struct {
	net.Conn
	network *lossyNetwork
	doomed  atomic.Bool
}

// Write gets one whole request from franz-go. Its key follows its size.
func (c *lossyConn) Write(request []byte) (int, error) {
	if kmsg.Key(binary.BigEndian.Uint16(request[4:])) == kmsg.Produce {
		n := c.network.requests.Add(1)
		c.doomed.Store(n == 2)
	}
	return c.Conn.Write(request)
}

func (c *lossyConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.doomed.Load() {
		return 0, io.EOF
	}
	return n, err
}
