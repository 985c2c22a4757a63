package group

import (
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/assignor"
)

// maxMemberString limits the member id, instance id and rack of a consumer group's member.
const maxMemberString = 2048

// Client describes the sender of a request.
type Client struct {
	ID, Host string
	Software string // its name and version in ApiVersions, if known
	Viewer   Viewer // nil unless Config.HidesTopics
}

// ConsumerHeartbeat is a ConsumerGroupHeartbeat request that has passed the checks which need
// no group. Nil stands for "as before".
type ConsumerHeartbeat struct {
	group, member  string
	epoch          int32
	instance, rack *string
	rebalanceMs    int32    // -1 for as before
	names          []string // sorted
	regex          *string
	regexErr       error
	assignor       *string
	owned          []partition // sorted

	client Client
	call   *Call
}

// ParseHeartbeat checks and copies a request. It does the work that grows with the size of the
// request, and may run on any goroutine.
func (c Config) ParseHeartbeat(req *kmsg.ConsumerGroupHeartbeatRequest, client Client) (*ConsumerHeartbeat, error) {
	c.setDefaults()
	if problem := checkHeartbeat(req, softwareOf(client)); problem != "" {
		return nil, refusal(kerr.InvalidRequest, "%s", problem)
	}
	if a := req.ServerAssignor; a != nil && !slices.Contains(c.Consumer.Assignors, *a) {
		return nil, refusal(kerr.UnsupportedAssignor, "assignor %.64q is not in --group-consumer-assignors: use %s", *a, strings.Join(c.Consumer.Assignors, " or "))
	}
	h := &ConsumerHeartbeat{group: req.Group, member: req.MemberID, epoch: req.MemberEpoch, instance: req.InstanceID, rack: req.RackID,
		rebalanceMs: req.RebalanceTimeoutMillis, regex: req.SubscribedTopicRegex, assignor: req.ServerAssignor, client: client}
	if req.SubscribedTopicNames != nil {
		h.names = sortedNames(req.SubscribedTopicNames)
	}
	if text(h.regex) != "" {
		_, h.regexErr = CompileRegex(*h.regex)
	}
	if req.Topics != nil {
		h.owned = []partition{}
		for _, t := range req.Topics {
			for _, n := range t.Partitions {
				h.owned = append(h.owned, partition{Topic: t.TopicID, Number: n})
			}
		}
		h.owned = sortedPartitions(h.owned)
	}
	return h, nil
}

const onlyStaticAway = "only a member with an instance id can leave with epoch -2"

// checkHeartbeat returns what is wrong with a request, or "".
func checkHeartbeat(req *kmsg.ConsumerGroupHeartbeatRequest, client software) string {
	switch epoch, problem := req.MemberEpoch, checkNames(req.Group, req.MemberID, req.InstanceID, req.RackID); {
	case blank(&req.MemberID) && (req.Version > 0 || epoch > epochJoin || epoch == epochLeave):
		return "the member id is empty"
	case problem != "":
		return problem
	case epoch < epochAway:
		return fmt.Sprintf("member epoch %d is invalid", epoch)
	case epoch == epochAway && req.InstanceID == nil && client != franzGo: // which omits it
		return onlyStaticAway
	case epoch != epochJoin:
	case req.RebalanceTimeoutMillis == -1:
		return "a member that joins must state its rebalance timeout"
	case req.Topics == nil || len(req.Topics) > 0:
		return "a member that joins must state an empty list of owned partitions"
	case req.SubscribedTopicNames == nil && req.SubscribedTopicRegex == nil:
		return "a member that joins must state topic names or a regular expression"
	}
	return ""
}

func blank(s *string) bool { return s != nil && strings.TrimSpace(*s) == "" }

// checkNames is like checkHeartbeat.
func checkNames(group, member string, instance, rack *string) string {
	switch {
	case blank(&group):
		return "the group id is empty"
	case !validName(group):
		return fmt.Sprintf("a group id has at most %d bytes and no NUL", MaxName)
	case blank(instance):
		return "the instance id is empty"
	case blank(rack):
		return "the rack is empty"
	case max(len(member), len(text(instance)), len(text(rack))) > maxMemberString:
		return fmt.Sprintf("a member id, instance id or rack has at most %d bytes", maxMemberString)
	}
	return ""
}

// full reports whether the request states everything, as a client does after an error.
func (h *ConsumerHeartbeat) full() bool {
	return h.epoch == epochJoin || h.rebalanceMs != -1 && (h.names != nil || h.regex != nil) && h.owned != nil
}

// size estimates the memory of a request that waits for a claim.
func (h *ConsumerHeartbeat) size() int {
	return consumerOverhead + len(h.member) + len(text(h.instance)) + len(text(h.rack)) + len(h.client.ID) + len(text(h.regex)) + namesSize(h.names)
}

// sortedNames returns a sorted copy without duplicates. It is not nil.
func sortedNames(names []string) []string {
	list := append([]string{}, names...)
	slices.Sort(list)
	return slices.Compact(list)
}

func sortedPartitions(list []partition) []partition {
	slices.SortFunc(list, assignor.Compare)
	return slices.Compact(list)
}

// Refusal is an error code with a message for the client.
type Refusal struct {
	Code    *kerr.Error
	Message string
}

func refusal(code *kerr.Error, format string, args ...any) error {
	return &Refusal{code, fmt.Sprintf(format, args...)}
}

func (r *Refusal) Error() string { return r.Message }

// Unwrap returns the code.
func (r *Refusal) Unwrap() error { return r.Code }

// HeartbeatError returns the response that reports err.
func HeartbeatError(err error) *kmsg.ConsumerGroupHeartbeatResponse {
	return &kmsg.ConsumerGroupHeartbeatResponse{ErrorCode: codeOf(err), ErrorMessage: new(messageOf(err))}
}

// messageOf omits Kafka's general description of the code if err has a more specific one.
func messageOf(err error) string {
	return safetext.Clip(strings.TrimSuffix(err.Error(), ": "+kerrOf(err).Error()), maxErrorMessage)
}

const maxErrorMessage = 1024
