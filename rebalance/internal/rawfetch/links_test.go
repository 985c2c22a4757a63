package rawfetch

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

func TestEveryVersionOfFetchWaitsLongOnlyAfterShortOnes(t *testing.T) {
	req, format := kmsg.NewPtrFetchRequest(), kmsg.NewRequestFormatter(kmsg.FormatterClientID("shop"))
	for req.Version = range req.MaxVersion() + 1 {
		var sent recorder
		c := &conn{socket: &socket{Conn: &sent, open: t.Context()}, links: NewLinks(slog.New(slog.DiscardHandler))}
		for i, wait := range []int32{100, 100, 100, 5000, 5000} {
			req.MaxWaitMillis = 5000
			_, _ = c.Write(format.AppendRequest(nil, req, 7))
			c.links.endFetch(c, true)
			req.MaxWaitMillis = wait
			if want := format.AppendRequest(nil, req, 7); !bytes.Equal(sent.written, want) {
				t.Errorf("version %d, fetch %d: sent %x, want %x", req.Version, i, sent.written, want)
			}
		}
	}
}

// dialSilent connects to a broker that neither reads nor writes.
func dialSilent(t *testing.T, l *Links, address string) *conn {
	dial := func(context.Context, string) (net.Conn, error) {
		near, _ := net.Pipe()
		return near, nil
	}
	c, err := l.dial(t.Context(), client.Dialer{Dial: dial}, "tcp", address)
	if err != nil {
		t.Error(err)
	}
	return c
}

// fetchUntilLong returns the number of short fetches before the long one.
func fetchUntilLong(c *conn) (short int) {
	for ; !c.links.beginFetch(c); short++ {
		c.links.endFetch(c, true)
	}
	return short
}

func TestFrequentResumesInterruptEverFewerFetches(t *testing.T) {
	l := NewLinks(slog.New(slog.DiscardHandler))
	for _, want := range []int{3, 6, 12, 24, 48, 48} {
		if got := fetchUntilLong(dialSilent(t, l, "a")); got != want {
			t.Errorf("%d short fetches, want %d", got, want)
		}
		l.Hurry()
	}
	c := dialSilent(t, l, "a")
	fetchUntilLong(c)
	l.endFetch(c, false)
	l.beginFetch(c)
	l.Hurry()
	if c.interrupted.Load() {
		t.Error("the fetch that follows records is interrupted")
	}
	if got := fetchUntilLong(c); got != minShortFetches {
		t.Errorf("%d short fetches after a long one that has ended by itself", got)
	}
}

func TestOnlyAResponseThatMayAddAPartitionInterrupts(t *testing.T) {
	for _, c := range []struct {
		key        kmsg.Key
		after      time.Duration // since ExpectLookup
		own, other bool
	}{
		{kmsg.OffsetForLeaderEpoch, lookupTime, true, false},
		{kmsg.Metadata, 0, true, true},
		{kmsg.ListOffsets, 0, true, true},
		{kmsg.ApiVersions, 0, false, false},
		{kmsg.Metadata, lookupTime, false, false},
		{kmsg.ListOffsets, lookupTime, false, false},
	} {
		bubble.Test(t, func(t *testing.T) {
			l := NewLinks(slog.New(slog.DiscardHandler))
			own, other := dialSilent(t, l, "a"), dialSilent(t, l, "b")
			l.ExpectLookup()
			fetchUntilLong(own)
			fetchUntilLong(other)
			time.Sleep(c.after)
			l.noteResponse("a", c.key)
			if own.interrupted.Load() != c.own || other.interrupted.Load() != c.other {
				t.Errorf("%+v: interrupted %v and %v", c, own.interrupted.Load(), other.interrupted.Load())
			}
		})
	}
}

func TestOnlyARegisteredBrokerIsAwaitedLong(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := NewLinks(slog.New(slog.DiscardHandler))
		for _, c := range []struct {
			registered string
			want       time.Duration
		}{{"a", time.Minute}, {"b", departedSilence}, {"a", time.Minute}} {
			l.SetRegistered([]string{c.registered})
			conn, began := dialSilent(t, l, "a"), time.Now()
			_ = conn.SetReadDeadline(began.Add(time.Minute))
			_, err := conn.Read(make([]byte, 1))
			if !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != c.want {
				t.Errorf("%+v: %v after %v", c, err, time.Since(began))
			}
		}
	})
}

func TestSuspendedLinksSendNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := NewLinks(slog.New(slog.DiscardHandler))
		c := dialSilent(t, l, "a")
		l.Suspend()
		if _, err := c.Write([]byte("request")); !errors.Is(err, net.ErrClosed) {
			t.Errorf("write: %v", err)
		}
		dialed := make(chan *conn, 1)
		go func() { dialed <- dialSilent(t, l, "a") }()
		synctest.Wait()
		if len(dialed) > 0 {
			t.Error("a dial does not wait")
		}
		l.Resume()
		<-dialed
	})
}
