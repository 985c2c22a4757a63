package group_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/kafka/assignor"
)

// A reader is a simulated consumer process of either protocol. It has one request under way,
// and its requests arrive in order.
type reader struct {
	w        *mixedWorld
	name     string
	instance *string
	stopped  bool
	turn     int       // a response or pause of an earlier turn is ignored
	arrival  time.Time // of its latest request
	lose     int       // so many responses are lost
	lives    int

	classic, cooperative bool
	software             string
	timeoutMs            int32 // for rebalances, and a classic session
	names                []string
	regex                string
	assignor             *string

	id          string
	epoch       int32
	epochBefore int32
	firstEpoch  int32 // of this process in a consumer group; it cannot commit with an older one
	told        []assignor.Partition
	reads       map[assignor.Partition]bool // false once the group may have removed the reader
	full        bool                        // the next heartbeat states everything
	report      bool                        // the next heartbeat states what it reads
	held        *group.ConsumerHeartbeat    // the latest that has arrived
	joined      *kmsg.JoinGroupResponse
	synced      bool
}

const librdkafka = "librdkafka 2"

func (r *reader) stop() {
	r.turn++
	r.stopped, r.reads, r.told = true, nil, nil
}

// restart makes the reader a new process.
func (r *reader) restart(classic bool) {
	w := r.w.world
	r.stop()
	r.lives, r.firstEpoch = r.lives+1, 0
	r.stopped, r.classic, r.cooperative, r.timeoutMs = false, classic, w.rand.IntN(2) == 0, 6000+w.rand.Int32N(9000)
	r.software, r.assignor = pick(w, "", "kgo 1", "apache-kafka-java 4", librdkafka), pick(w, nil, nil, nil, new(assignor.Range), new(assignor.Uniform))
	if r.id = ""; !classic {
		r.id = fmt.Sprint(r.name, r.lives)
	}
	r.startOver()
	r.resubscribe()
}

// startOver gives up all partitions, to join again.
func (r *reader) startOver() {
	r.epoch, r.told, r.reads, r.joined = 0, nil, map[assignor.Partition]bool{}, nil
}

func (r *reader) resubscribe() {
	if r.names, r.regex = pick(r.w.world, nameLists...), ""; !r.classic && r.w.rand.IntN(3) == 0 {
		r.regex = pick(r.w.world, "t.*", "t.*", "u", "none")
	}
	r.joined = nil
	r.pause(0)
}

func (r *reader) subscribes(topic string) bool {
	return slices.Contains(r.names, topic) || r.regex != "" && regexes[r.regex].MatchString(topic)
}

// pause gives up on the outstanding request, and sends the next one after d.
func (r *reader) pause(d time.Duration) {
	r.full = true
	r.next(d)
}

func (r *reader) next(d time.Duration) {
	r.turn++
	r.inTurn(r.turn, d, r.sendNext)
}

func (r *reader) inTurn(turn int, d time.Duration, do func()) {
	r.w.after(d, func() {
		if r.turn == turn && !r.stopped {
			do()
		}
	})
}

// send lets a request arrive after the reader's earlier ones.
func (r *reader) send(arrive func()) {
	d := max(r.w.delay(), r.arrival.Sub(r.w.now))
	r.arrival = r.w.now.Add(d)
	r.w.after(d, arrive)
}

func (r *reader) sendNext() {
	w, turn, full, report := r.w, r.turn, r.full, r.report
	respond := func(receive func()) {
		if r.lose > 0 || w.fault() {
			w.note("response lost", r.name)
			r.lose, receive = max(r.lose-1, 0), func() {
				changed := r.full
				if r.pause(w.upTo(time.Second)); r.software == librdkafka { // it only repeats its request
					r.full, r.report = full || changed, r.report || report
				}
			}
		}
		r.inTurn(turn, w.delay(), receive)
	}
	switch {
	case !r.classic:
		r.sendHeartbeat(respond)
	case r.joined == nil:
		r.sendJoin(respond)
	case !r.synced:
		r.sendSync(respond)
	default:
		r.sendClassicHeartbeat(respond)
	}
}

func (r *reader) owned() []assignor.Partition {
	return slices.SortedFunc(maps.Keys(r.reads), assignor.Compare)
}

func (r *reader) heartbeat() *kmsg.ConsumerGroupHeartbeatRequest {
	req := &kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: name, MemberID: r.id, MemberEpoch: r.epoch, InstanceID: r.instance, RebalanceTimeoutMillis: -1}
	if r.full || r.epoch == 0 {
		req.RebalanceTimeoutMillis, req.SubscribedTopicNames, req.SubscribedTopicRegex, req.ServerAssignor = r.timeoutMs, r.names, new(r.regex), r.assignor
	}
	if r.full || r.epoch == 0 || r.report {
		req.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		for _, p := range r.owned() {
			req.Topics = append(req.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: p.Topic, Partitions: []int32{p.Number}})
		}
	}
	r.full, r.report = false, false
	return req
}

func (r *reader) submit(req *kmsg.ConsumerGroupHeartbeatRequest, answered func(*group.Call)) {
	w, software := r.w, r.software
	h, err := w.cfg.ParseHeartbeat(req, group.Client{ID: r.name, Host: "/host", Software: r.software})
	if err != nil {
		w.failf("%s: %v", r.name, err)
	}
	r.send(func() {
		w.note("heartbeat", req.MemberID, req.MemberEpoch, req.SubscribedTopicNames, req.Topics)
		call, before := w.newCall(answered), w.describe()
		r.held = h
		out := w.machine.ConsumerHeartbeat(call, h, w.now)
		w.checkHeartbeat(req, software, before, call)
		w.carryOut(out)
	})
}

func (r *reader) sendHeartbeat(respond func(func())) {
	w, req, wants := r.w, r.heartbeat(), *r
	r.submit(req, func(call *group.Call) {
		resp, _ := call.Response.(*kmsg.ConsumerGroupHeartbeatResponse)
		switch {
		case resp == nil:
			respond(func() { r.handleError(call.Err) })
		case resp.ErrorCode != 0:
			respond(func() { r.handleError(kerr.ErrorForCode(resp.ErrorCode)) })
		default:
			w.checkResponse(&wants, resp)
			respond(func() { r.receive(resp) })
		}
	})
	if w.rand.IntN(10) == 0 { // another request follows on the connection
		w.after(w.upTo(2*time.Second), func() {
			if r.held != nil {
				w.carryOut(w.machine.EndHold(r.held, group.HoldFollowed, w.now))
			}
		})
	}
}

// receive starts reading new partitions at once, and gives others up after a while.
func (r *reader) receive(resp *kmsg.ConsumerGroupHeartbeatResponse) {
	w := r.w
	if r.epoch != resp.MemberEpoch {
		r.epochBefore = r.epoch
	}
	r.epoch, r.firstEpoch = resp.MemberEpoch, cmp.Or(r.firstEpoch, resp.MemberEpoch)
	r.next(time.Duration(resp.HeartbeatIntervalMillis) * time.Millisecond)
	if resp.Assignment == nil {
		return
	}
	defer w.lateCommit(r)
	r.told = partitionsOf(resp.Assignment)
	for _, p := range r.told {
		r.report, r.reads[p] = r.report || !r.reads[p], true
	}
	lives, delay := r.lives, w.delay()
	if w.fault() {
		delay = w.upTo(2 * longestTimeout)
	}
	if len(r.reads) > len(r.told) {
		w.after(delay, func() {
			if r.lives == lives {
				maps.DeleteFunc(r.reads, func(p assignor.Partition, _ bool) bool { return !slices.Contains(r.told, p) })
				r.report = true
			}
		})
	}
}

func partitionsOf(a *kmsg.ConsumerGroupHeartbeatResponseAssignment) (list []assignor.Partition) {
	for _, t := range a.Topics {
		for _, n := range t.Partitions {
			list = append(list, assignor.Partition{Topic: t.TopicID, Number: n})
		}
	}
	return list
}

func (r *reader) handleError(err error) {
	code, _ := err.(*kerr.Error)
	if r.w.note(code.Message, r.name); r.w.calm && !r.classic && r.epoch > 0 && code != kerr.NotCoordinator {
		r.w.failf("%s gets %v without a reason", r.name, err)
	}
	switch code {
	case kerr.NotCoordinator, kerr.CoordinatorNotAvailable:
	case kerr.RebalanceInProgress, kerr.InconsistentGroupProtocol:
		r.joined = nil
	case kerr.FencedInstanceID:
		r.stop()
	case kerr.FencedMemberEpoch, kerr.UnknownMemberID, kerr.GroupIDNotFound, kerr.GroupMaxSizeReached, kerr.UnreleasedInstanceID, kerr.IllegalGeneration:
		if r.startOver(); r.classic && code != kerr.IllegalGeneration {
			r.id = ""
		}
	default:
		r.w.failf("%s gets %v", r.name, err)
	}
	r.pause(r.w.upTo(time.Second))
}

// leave stops the reader, and tells the group.
func (r *reader) leave() {
	w, ignore := r.w, func(*group.Call) {}
	if r.stopped {
		return
	}
	if r.stop(); r.classic || w.rand.IntN(8) == 0 { // the latter as an operator's tool does
		req := &kmsg.LeaveGroupRequest{Version: 5, Group: name, Members: []kmsg.LeaveGroupRequestMember{{MemberID: r.id, InstanceID: r.instance}}}
		r.send(func() { w.carryOut(w.machine.Leave(w.newCall(ignore), req, w.now)) })
		return
	}
	req := &kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: name, MemberID: r.id, MemberEpoch: -1, InstanceID: r.instance}
	if r.instance != nil && w.rand.IntN(3) > 0 {
		req.MemberEpoch = -2
	}
	r.submit(req, ignore)
}

// reply passes the response to a classic request on to accept, unless it is an error.
func reply[R any](r *reader, respond func(func()), code func(*R) int16, accept func(*R)) func(*group.Call) {
	return func(call *group.Call) {
		switch resp, _ := any(call.Response).(*R); {
		case resp == nil:
			respond(func() { r.handleError(call.Err) })
		case code(resp) != 0 && code(resp) != kerr.MemberIDRequired.Code:
			respond(func() { r.handleError(kerr.ErrorForCode(code(resp))) })
		default:
			respond(func() { accept(resp) })
		}
	}
}

func (r *reader) sendJoin(respond func(func())) {
	w := r.w
	meta := kmsg.ConsumerMemberMetadata{Topics: r.names}
	if meta.Version = 1; !r.cooperative {
		meta.Version = 0
		clear(r.reads)
	}
	for _, p := range r.owned() {
		meta.OwnedPartitions = append(meta.OwnedPartitions, kmsg.ConsumerMemberMetadataOwnedPartition{Topic: w.topicName(p.Topic), Partitions: []int32{p.Number}})
	}
	req := &kmsg.JoinGroupRequest{Version: 9, Group: name, MemberID: r.id, InstanceID: r.instance, ProtocolType: group.ConsumerType, SessionTimeoutMillis: r.timeoutMs,
		RebalanceTimeoutMillis: r.timeoutMs, Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "first", Metadata: meta.AppendTo(nil)}}}
	req.Protocols = slices.Insert(req.Protocols, r.lives%2, kmsg.JoinGroupRequestProtocol{Name: "second", Metadata: meta.AppendTo(nil)})
	answered := reply(r, respond, func(resp *kmsg.JoinGroupResponse) int16 { return resp.ErrorCode }, func(resp *kmsg.JoinGroupResponse) {
		if r.id = resp.MemberID; resp.ErrorCode == 0 {
			r.joined, r.epoch, r.synced = resp, resp.Generation, false
		}
		r.next(w.work())
	})
	r.send(func() {
		w.note("join", r.name, req.MemberID, meta)
		if memberOf(w.describe(), req.MemberID) == nil && r.id == req.MemberID {
			r.excuse() // a consumer group takes it for a new member
		}
		w.carryOut(w.machine.Join(w.newCall(answered), req, r.name, "/host", w.now))
	})
}

// work returns how long it takes to assign, or for a classic reader to give partitions up.
func (w *mixedWorld) work() time.Duration {
	if w.faults > 0 && w.rand.IntN(3) == 0 {
		return w.upTo(3 * time.Second)
	}
	return w.delay()
}

// excuse notes that the group may have given the reader's partitions to others.
func (r *reader) excuse() {
	for p := range r.reads {
		r.reads[p] = false
	}
}

func (r *reader) sendSync(respond func(func())) {
	w := r.w
	req := &kmsg.SyncGroupRequest{Version: 5, Group: name, Generation: r.epoch, MemberID: r.id, InstanceID: r.instance,
		ProtocolType: r.joined.ProtocolType, Protocol: r.joined.Protocol, GroupAssignment: r.assign()}
	var told []assignor.Partition
	version := w.version
	accept := reply(r, respond, func(resp *kmsg.SyncGroupResponse) int16 { return resp.ErrorCode }, func(*kmsg.SyncGroupResponse) {
		if r.synced = true; slices.ContainsFunc(r.owned(), func(p assignor.Partition) bool { return !slices.Contains(told, p) }) {
			r.joined = nil // a cooperative member reports at once what it has given up
		}
		for _, p := range told {
			r.reads[p] = w.version == version // else the names may have meant other topics
		}
		r.turn++
		r.inTurn(r.turn, w.work(), func() {
			maps.DeleteFunc(r.reads, func(p assignor.Partition, _ bool) bool { return !slices.Contains(told, p) })
			r.next(0)
		})
	})
	r.send(func() {
		w.note("sync", req.MemberID, req.Generation)
		w.carryOut(w.machine.Sync(w.newCall(func(call *group.Call) {
			if resp, ok := call.Response.(*kmsg.SyncGroupResponse); ok {
				if told = w.decode(resp.MemberAssignment); resp.ErrorCode == kerr.InconsistentGroupProtocol.Code && w.calm {
					w.failf("%s cannot sync with the protocol that it was told", req.MemberID)
				}
			}
			accept(call)
		}), req, w.now))
	})
}

// decode returns the partitions of existing topics in an assignment.
func (w *mixedWorld) decode(assignment []byte) (list []assignor.Partition) {
	var a kmsg.ConsumerMemberAssignment
	_ = a.ReadFrom(assignment) // it may be empty
	for _, t := range a.Topics {
		for _, n := range t.Partitions {
			if n < w.topics[t.Topic].Partitions {
				list = append(list, assignor.Partition{Topic: w.topics[t.Topic].ID, Number: n})
			}
		}
	}
	return list
}

// assign is a classic leader's work. Like a cooperative assignor, it withholds a partition from
// its next member while another one owns it.
func (r *reader) assign() (plan []kmsg.SyncGroupRequestGroupAssignment) {
	members := r.joined.Members
	if len(members) == 0 {
		return nil
	}
	metas, parts := make([]kmsg.ConsumerMemberMetadata, len(members)), make([]kmsg.ConsumerMemberAssignment, len(members))
	owner := map[string]int{}
	for i, mb := range members {
		_ = metas[i].ReadFrom(mb.ProtocolMetadata)
		for _, t := range metas[i].OwnedPartitions {
			owner[fmt.Sprint(t.Topic, t.Partitions)] = i + 1
		}
	}
	for _, topic := range topicNames {
		for n := range r.w.topics[topic].Partitions {
			for k := range members {
				if i := (k + int(n)) % len(members); slices.Contains(metas[i].Topics, topic) {
					if o := owner[fmt.Sprint(topic, []int32{n})]; o == 0 || o == i+1 {
						parts[i].Topics = append(parts[i].Topics, kmsg.ConsumerMemberAssignmentTopic{Topic: topic, Partitions: []int32{n}})
					}
					break
				}
			}
		}
	}
	for i, mb := range members {
		plan = append(plan, kmsg.SyncGroupRequestGroupAssignment{MemberID: mb.MemberID, MemberAssignment: parts[i].AppendTo(nil)})
	}
	return plan
}

func (r *reader) sendClassicHeartbeat(respond func(func())) {
	w := r.w
	req := &kmsg.HeartbeatRequest{Group: name, Generation: r.epoch, MemberID: r.id, InstanceID: r.instance}
	answer := func(err error) {
		w.note("classic heartbeat", req.MemberID, req.Generation, err)
		if w.calm && (err == kerr.IllegalGeneration || err == kerr.UnknownMemberID) {
			w.failf("%s gets %v without a reason", r.name, err)
		}
		respond(func() {
			if err != nil {
				r.handleError(err)
				return
			}
			r.next(time.Second)
		})
	}
	r.send(func() { _ = w.heartbeat(req, answer) })
}
