package conformance

import (
	"fmt"
	"regexp"
	"strings"
)

// kcatMember runs kcat -G. Only its debug log tells of generations and commits, so log
// and records go to one file, in whole lines, for kcatLog. It commits every 5 s, whatever
// -X auto.commit.interval.ms says.
func kcatMember(o *outside, a memberArgs) []string {
	need(o.t, "kcat")
	argv := []string{"sh", "-c", `exec stdbuf -oL "$@" 2>&1`, "sh",
		"kcat", "-b", a.address, "-G", a.group, "-m", "60", "-q", "-E", "-d", "cgrp,topic", "-f", `read %p %o %s\n`,
		"-X", "client.id=" + a.name, "-X", "partition.assignment.strategy=" + a.assignor,
		"-X", fmt.Sprint("session.timeout.ms=", a.session.Milliseconds()), "-X", "heartbeat.interval.ms=500",
		"-X", "auto.offset.reset=earliest", "-X", "reconnect.backoff.max.ms=1000"}
	if a.instance != "" {
		argv = append(argv, "-X", "group.instance.id="+a.instance)
	}
	return append(argv, a.topic)
}

var (
	kcatJoined   = regexp.MustCompile(`JoinGroup response: GenerationId (\d+)`)
	kcatAssigned = regexp.MustCompile(`delegating (incremental )?assign`)
	kcatOffsets  = regexp.MustCompile(`\[(\d+)\]: stored offset (\d+).*, committed offset (-?\d+)`)
	kcatAnswered = regexp.MustCompile(`GroupCoordinator\S* OffsetCommit for .* returned: (.*)`)
)

// kcatLog turns the output of one kcat into that of a member program.
//
// Before each commit librdkafka logs the offsets that it sends, and those acknowledged
// before. A response is logged without offsets, so it counts only if nothing else was in flight.
type kcatLog struct {
	generation string
	prepared   map[string]string // offsets for the next request, by partition
	sent       []string          // the lines to print if the request in flight succeeds
	inFlight   int

	unanswered []position        // the offsets prepared since nothing was in flight
	resent     map[position]bool // those of them that were in flight when librdkafka scheduled a retry
}

func (k *kcatLog) translate(line string) (lines []string) {
	if !strings.HasPrefix(line, "%") {
		return []string{line}
	}
	if m := kcatJoined.FindStringSubmatch(line); m != nil {
		k.generation = m[1]
	}
	if kcatAssigned.MatchString(line) {
		k.prepared = map[string]string{}
		return []string{"assigned " + k.generation}
	}
	if m := kcatOffsets.FindStringSubmatch(line); m != nil {
		if strings.Contains(line, "setting stored") {
			k.prepared[m[1]] = m[2]
			if n, err := numbers(m[1:3]); err == nil {
				k.unanswered = append(k.unanswered, position{int32(n[0]), n[1]})
			}
		}
		if m[3][0] != '-' {
			return []string{"committed " + m[1] + " " + m[3]}
		}
	}
	if strings.Contains(line, "Enqueue OffsetCommitRequest") {
		k.sent = nil
		if k.inFlight++; k.inFlight == 1 && strings.HasSuffix(line, "auto commit timer") {
			for partition, offset := range k.prepared {
				k.sent = append(k.sent, "committed "+partition+" "+offset)
			}
		}
		clear(k.prepared)
	}
	switch m := kcatAnswered.FindStringSubmatch(line); {
	case m == nil:
	case strings.HasSuffix(line, "Operation in progress"):
		if k.resent == nil {
			k.resent = map[position]bool{}
		}
		for _, p := range k.unanswered {
			k.resent[p] = true
		}
	default:
		k.sent, k.inFlight, lines = nil, max(k.inFlight-1, 0), k.sent
		if m[1] != "Success" {
			lines = nil
		} else if k.inFlight == 0 {
			k.unanswered = nil
		}
	}
	return lines
}
