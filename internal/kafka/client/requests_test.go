package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
)

// stub records a request and answers with res.
type stub struct {
	req kmsg.Request
	res kmsg.Response
}

func (s *stub) Request(_ context.Context, req kmsg.Request) (kmsg.Response, error) {
	s.req = req
	return s.res, nil
}

func TestCommitMatchesAnswersByPartition(t *testing.T) {
	type partitions = []kmsg.OffsetCommitResponseTopicPartition
	s := &stub{res: &kmsg.OffsetCommitResponse{Topics: []kmsg.OffsetCommitResponseTopic{
		{Topic: "b", Partitions: partitions{{Partition: 1, ErrorCode: kerr.IllegalGeneration.Code}}},
		{Topic: "a", Partitions: partitions{{Partition: 9}, {Partition: 1}}},
	}}}
	c := CommitRequest{Group: "g", Member: "m", Offsets: []Offset{NewOffset("a", 1, 10), NewOffset("b", 1, 20), NewOffset("a", 0, 30)}}
	c.Tags.Set(7, nil)
	c.Offsets[1].Tags.Set(8, nil)
	c.Offsets[1].Epoch, c.Offsets[1].Metadata = 3, "x"
	errs, err := Commit(t.Context(), s, c)
	if want := []error{nil, kerr.IllegalGeneration, ErrNoAnswer}; err != nil || !slices.Equal(errs, want) {
		t.Errorf("Commit = %v, %v, want %v", errs, err, want)
	}
	req := s.req.(*kmsg.OffsetCommitRequest)
	got := fmt.Sprintf("%s %s %d %d", req.Group, req.MemberID, req.Generation, req.UnknownTags.Len())
	for _, topic := range req.Topics {
		got += " " + topic.Topic
		for _, p := range topic.Partitions {
			got += fmt.Sprintf("[%d %d %d %q %d]", p.Partition, p.Offset, p.LeaderEpoch, *p.Metadata, p.UnknownTags.Len())
		}
	}
	if want := `g m -1 1 a[1 10 -1 "" 0][0 30 -1 "" 0] b[1 20 3 "x" 1]`; got != want {
		t.Errorf("sent %s, want %s", got, want)
	}
}

// fetchStub answers that group g has offset 5 for a/1.
func fetchStub(groupCode, partitionCode int16) *stub {
	return &stub{res: &kmsg.OffsetFetchResponse{Groups: []kmsg.OffsetFetchResponseGroup{{
		Group: "g", ErrorCode: groupCode, Topics: []kmsg.OffsetFetchResponseGroupTopic{{
			Topic: "a", Partitions: []kmsg.OffsetFetchResponseGroupTopicPartition{{Partition: 1, Offset: 5, LeaderEpoch: 3, ErrorCode: partitionCode}},
		}},
	}, {Group: "empty"}}}}
}

func TestFetchMatchesAnswersByPartition(t *testing.T) {
	asked := []registry.TopicPartition{{Topic: "a", Number: 0}, {Topic: "b", Number: 1}, {Topic: "a", Number: 1}}
	var tagged [][]int
	got, err := Fetch(t.Context(), fetchStub(0, 0), "g", asked, func(_ *kmsg.Tags, indexes []int) { tagged = append(tagged, indexes) })
	want := []Fetched{{asked[0], -1, -1, "", ErrNoAnswer}, {asked[1], -1, -1, "", ErrNoAnswer}, {asked[2], 5, 3, "", nil}}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("Fetch = %v, %v, want %v", got, err, want)
	}
	if want := [][]int{{0, 2}, {1}}; !reflect.DeepEqual(tagged, want) {
		t.Errorf("tagged %v, want %v", tagged, want)
	}
}

func TestFetchAllReturnsAllOrNothing(t *testing.T) {
	for _, c := range []struct {
		stub  *stub
		group string
		want  error
	}{
		{fetchStub(0, 0), "g", nil},
		{fetchStub(0, 0), "missing", ErrNoAnswer},
		{fetchStub(kerr.NotCoordinator.Code, 0), "g", kerr.NotCoordinator},
		{fetchStub(0, kerr.UnstableOffsetCommit.Code), "g", kerr.UnstableOffsetCommit},
	} {
		got, err := FetchAll(t.Context(), c.stub, []string{"empty", c.group}, kmsg.Tags{}, false)
		if !errors.Is(err, c.want) || (len(got["g"].Topics) == 1) != (c.want == nil) {
			t.Errorf("FetchAll = %v, %v, want error %v", got, err, c.want)
		}
	}
}

// The tests of offsets.Topic cover a Channel with a coordinator that speaks the protocol.
func TestChannelRejectsMalformedResponses(t *testing.T) {
	for response, want := range map[string]string{
		"\xff\xff\xff\xff":                     "4294967295 bytes",
		"\x00\x00\x00\x03":                     "3 bytes",
		"\x00\x00\x00\x04\x00\x00\x00\x07":     "request 7, not 1",
		"\x00\x00\x00\x04\x00\x00\x00\x01":     "cut short",
		"\x00\x00\x00\x05\x00\x00\x00\x01\x00": "answer to request 10",
	} {
		bubble.Test(t, func(t *testing.T) {
			c := Channel{Group: "g", Backoff: time.Hour, Timeout: time.Hour, Logger: slog.New(slog.DiscardHandler)}
			c.Brokers = func(context.Context) ([]string, error) { return []string{"pipe"}, nil }
			c.Dialer.Dial = func(context.Context, string) (net.Conn, error) {
				client, server := net.Pipe()
				go io.Copy(io.Discard, server)
				go io.WriteString(server, response)
				return client, nil
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if _, err := c.Connect(ctx); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("response %q: error %v, want %q", response, err, want)
			}
		})
	}
}
