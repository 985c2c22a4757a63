package conformance

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A reaction is what a client does after an error code.
type reaction string

const (
	hides        reaction = ""            // it goes on, and tells the program nothing
	failsAck     reaction = "acknowledge" // it reports failed acknowledgements, and goes on
	failsPoll    reaction = "poll"        // a poll fails, and later ones work
	failsForGood reaction = "end"         // a poll fails, and the member has left
)

// shareError is an error code in one field: that of a heartbeat, of a ShareFetch as a whole
// (session), of its partition (fetch), or of a partition's acknowledgements.
type shareError struct {
	field       string
	code        *kerr.Error
	java, franz reaction
}

// shareErrors are the codes that a daemon sends to a consumer that has its rights.
var shareErrors = []shareError{
	{"heartbeat", kerr.CoordinatorLoadInProgress, hides, hides},
	{"heartbeat", kerr.CoordinatorNotAvailable, hides, hides},
	{"heartbeat", kerr.NotCoordinator, hides, hides},
	{"heartbeat", kerr.UnknownMemberID, hides, hides},
	{"heartbeat", kerr.FencedMemberEpoch, hides, hides},
	{"heartbeat", kerr.GroupIDNotFound, failsForGood, hides},
	{"heartbeat", kerr.GroupMaxSizeReached, failsForGood, failsPoll},
	{"heartbeat", kerr.InvalidRequest, failsForGood, failsPoll},
	{"heartbeat", kerr.InconsistentGroupProtocol, failsForGood, failsPoll},
	{"session", kerr.ShareSessionNotFound, hides, hides},
	{"session", kerr.InvalidShareSessionEpoch, hides, hides},
	{"session", kerr.ShareSessionLimitReached, hides, hides},
	{"session", kerr.InvalidRequest, hides, hides},
	{"fetch", kerr.NotLeaderForPartition, hides, hides},
	{"fetch", kerr.UnknownTopicOrPartition, hides, hides},
	{"fetch", kerr.UnknownTopicID, hides, hides},
	{"fetch", kerr.FencedLeaderEpoch, hides, hides},
	{"fetch", kerr.KafkaStorageError, hides, hides},
	{"fetch", kerr.UnknownServerError, hides, failsPoll},
	{"fetch", kerr.CorruptMessage, failsPoll, failsPoll},
	{"acknowledge", kerr.NotLeaderForPartition, failsAck, failsAck},
	{"acknowledge", kerr.UnknownTopicOrPartition, failsAck, failsAck},
	{"acknowledge", kerr.UnknownTopicID, failsAck, failsAck},
	{"acknowledge", kerr.FencedLeaderEpoch, failsAck, failsAck},
	{"acknowledge", kerr.InvalidRequest, failsAck, failsAck},
	{"acknowledge", kerr.InvalidRecordState, failsAck, failsAck},
	{"acknowledge", kerr.KafkaStorageError, failsAck, hides},
}

// fieldIn returns the field of a response that the error belongs in, or nil.
func (e shareError) fieldIn(request kmsg.Request, response kmsg.Response) *int16 {
	accepts := len(acceptsIn(request)) > 0
	switch r := response.(type) {
	case *kmsg.ShareGroupHeartbeatResponse:
		if e.field == "heartbeat" {
			return &r.ErrorCode
		}
	case *kmsg.ShareAcknowledgeResponse:
		if e.field == "acknowledge" && accepts && len(r.Topics) > 0 {
			return &r.Topics[0].Partitions[0].ErrorCode
		}
	case *kmsg.ShareFetchResponse:
		switch {
		case e.field == "session":
			return &r.ErrorCode
		case e.field == "fetch" && len(r.Topics) > 0:
			return &r.Topics[0].Partitions[0].ErrorCode
		case e.field == "acknowledge" && accepts && len(r.Topics) > 0:
			return &r.Topics[0].Partitions[0].AcknowledgeErrorCode
		}
	}
	return nil
}

func shareGroupOf(request kmsg.Request) string {
	switch r := request.(type) {
	case *kmsg.ShareFetchRequest:
		return *r.GroupID
	case *kmsg.ShareAcknowledgeRequest:
		return *r.GroupID
	}
	return request.(*kmsg.ShareGroupHeartbeatRequest).GroupID
}

// Each client has a group for each error, which a tap writes into one response.
func TestShareErrorCodes(t *testing.T) {
	soakOnly(t, "runs a consumer for each error code")
	t.Parallel()
	for _, kind := range []string{javaImplicit, franzWorker} {
		t.Run(kind, func(t *testing.T) {
			var due sync.Map // errors by group
			var groups []string
			for i, e := range shareErrors {
				groups = append(groups, e.field+"-"+e.code.Message)
				due.Store(groups[i], e)
			}
			s := startShareSite(newSandbox(t), must(t, musterBinary), 1, 1, func(_ string, request kmsg.Request) func(kmsg.Response) {
				return func(response kmsg.Response) {
					if e, ok := due.Load(shareGroupOf(request)); ok {
						if field := e.(shareError).fieldIn(request, response); field != nil {
							*field = e.(shareError).code.Code
							due.Delete(shareGroupOf(request))
						}
					}
				}
			})
			for _, group := range groups {
				shareFromEarliest(t, s.client, group)
			}
			p := shareWorker{kind, kind, groups, login{Address: s.kafka}}.start(s.sandbox)
			s.feedJobs(1)
			for _, group := range groups {
				until(t, javaPatience, group+" gets its error", func() bool { _, waits := due.Load(group); return !waits })
			}
			later := s.fed.Load() + 20
			for i, e := range shareErrors {
				checkReaction(p, groups[i], map[string]reaction{javaImplicit: e.java, franzWorker: e.franz}[kind], later)
			}
		})
	}
}

// checkReaction takes the number of a record that was written after the error. A lock may run
// out on a slow machine, so it allows failed acknowledgements in any case.
func checkReaction(p *process, group string, want reaction, later int64) {
	p.t.Helper()
	if want == failsForGood {
		p.awaitPrinted("^" + group + " poll: ")
		if strings.Contains(p.printed(), group+" job-") {
			p.t.Errorf("%s goes on", group)
		}
		return
	}
	p.awaitPrinted(fmt.Sprintf("^%s job-%d$", group, later))
	if want != hides {
		p.awaitPrinted(fmt.Sprintf("^%s %s: ", group, want))
	}
	if line := regexp.MustCompile(group + " poll: .*").FindString(p.printed()); line != "" && want != failsPoll {
		p.t.Error(line)
	}
}
