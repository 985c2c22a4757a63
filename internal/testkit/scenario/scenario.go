package scenario

import (
	"fmt"
	"regexp"
	"strings"
	"time"
)

// A step is one line. Comments and blank lines are steps that do nothing, so that a transcript reads like its scenario.
type step struct {
	line    string   // as written
	verb    string   // "", "send", "wait", "quiet", "close", "sleep", "restart", "alone", "topic", "produce" or "set"
	clients []string // who sends, is waited for, stays quiet or is cut off
	request string   // of send: what follows "a> "
	async   bool     // of send: the answer is left for a later wait
	bounds  bounds
	length  time.Duration // of quiet and sleep
	topic   string
	parts   int32    // how many partitions topic creates, or the one that produce writes to
	rest    []string // the settings of topic and set, or the batch sizes of produce
}

// bounds says when an answer is due, counted from its request.
type bounds struct{ notBefore, within time.Duration }

var (
	responseLine = regexp.MustCompile(`^\w+<`)
	sendLine     = regexp.MustCompile(`^(\w+)> (.+?)( &)?$`)
	boundTail    = regexp.MustCompile(`^(.*?)(?: not before (\S+))?(?: within (\S+))?$`)
)

// parseSteps parses a scenario, and skips its recorded responses.
func parseSteps(text string) ([]step, error) {
	var steps []step
	for i, line := range strings.Split(strings.TrimSpace(text), "\n") {
		if responseLine.MatchString(line) {
			continue
		}
		st, err := parseStep(strings.TrimSpace(line))
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", i+1, err)
		}
		steps = append(steps, st)
	}
	return steps, nil
}

func parseStep(line string) (step, error) {
	s := step{line: line}
	if line == "" || line[0] == '#' {
		return s, nil
	}
	if m := sendLine.FindStringSubmatch(line); m != nil {
		s.verb, s.clients, s.async = "send", []string{m[1]}, m[3] != ""
		var err error
		s.request, s.bounds, err = cutBounds(m[2])
		return s, err
	}
	rest, limits, err := cutBounds(line)
	if err != nil {
		return s, err
	}
	words := strings.Fields(rest)
	s.verb, s.bounds = words[0], limits
	switch args := words[1:]; {
	case s.verb == "wait" && len(args) > 0, s.verb == "close" && len(args) == 1:
		s.clients = args
	case s.verb == "quiet" && len(args) > 1:
		s.clients = args[:len(args)-1]
		s.length, err = time.ParseDuration(args[len(args)-1])
	case s.verb == "sleep" && len(args) == 1:
		s.length, err = time.ParseDuration(args[0])
	case (s.verb == "restart" || s.verb == "alone") && len(args) == 0:
	case s.verb == "set" && len(args) > 0:
		s.rest = args
	case (s.verb == "topic" || s.verb == "produce") && len(args) >= 2:
		s.topic, s.rest = args[0], args[2:]
		_, err = fmt.Sscan(args[1], &s.parts)
	default:
		err = fmt.Errorf("not a step: %q", line)
	}
	return s, err
}

// cutBounds takes "not before 2s within 4s" off the end of a line.
func cutBounds(line string) (rest string, b bounds, err error) {
	m := boundTail.FindStringSubmatch(line)
	for i, limit := range []*time.Duration{&b.notBefore, &b.within} {
		if text := m[i+2]; text != "" {
			if *limit, err = time.ParseDuration(text); err != nil {
				return "", b, err
			}
		}
	}
	return m[1], b, nil
}
