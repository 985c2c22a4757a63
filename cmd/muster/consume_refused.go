package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/admission"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const (
	// refusalWait is how long a refused member waits for the coordinator to name the others.
	refusalWait = time.Second
	// refusalMembers is how many of them it shows.
	refusalMembers = 3
)

// explainRefusal adds who is in the group, and the way out, to a registry.ErrGroupProtocol.
// It returns other errors unchanged.
func (cl *client) explainRefusal(ctx context.Context, group string, err error) error {
	refusal, refused := errors.AsType[admission.Refusal](err)
	if !refused {
		return err
	}
	return fmt.Errorf("cannot join group %s: %w%s; %s", safetext.Name(group), registry.ErrGroupProtocol,
		refusalDetails(cl.describeWithin(ctx, refusalWait, group)[group]), safetext.Escape(string(refusal)))
}

// describeWithin returns an entry for each of the groups.
func (cl *client) describeWithin(ctx context.Context, limit time.Duration, groups ...string) map[string]groupapi.Classic {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var brokers *groupapi.Client
	seeds, err := cl.seeds(ctx)
	if err == nil {
		brokers, err = groupapi.OpenWith(cl.dialer, seeds...)
	}
	if err == nil {
		defer brokers.Close()
		return brokers.DescribeClassic(ctx, groups...)
	}
	failed := map[string]groupapi.Classic{}
	for _, group := range groups {
		failed[group] = groupapi.Classic{Err: err}
	}
	return failed
}

func refusalDetails(g groupapi.Classic) string {
	switch {
	case g.Err != nil:
		return " (its coordinator does not answer); stop them while the coordinator runs, or use another --group"
	case len(g.Members) == 0:
		return " (they are just joining or leaving); try again, use another --group, or see: muster registry doctor"
	}
	var names []string
	for _, m := range g.Members[:min(len(g.Members), refusalMembers)] {
		names = append(names, safetext.Name(fmt.Sprintf("%.80s", m.ClientID))+" on "+safetext.Name(strings.TrimPrefix(m.Host, "/")))
	}
	return " (" + safetext.More(strings.Join(names, ", "), len(g.Members)-len(names)) + "); stop them, or use another --group"
}
