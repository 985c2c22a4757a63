package survey

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

// This file has the finding that an old client, which Kafka 4 would refuse, has used the daemons within eight days.

// namedClients is the largest number of old clients for which Finish prints a command each.
const namedClients = 20

const acceptOldClients = "muster cutover accept --finding " + cutover.OldClientFinding

func describeOldClient(c cutover.OldClient) string {
	who := "client " + safetext.Name(c.Name)
	if c.Name == cutover.FurtherClients {
		who = fmt.Sprintf("a client beyond the %d that Muster can list", cutover.MaxOldClients)
	}
	return who + " has sent requests that Kafka 4 would refuse, last in the hour from " + c.LastSeen.Format(time.RFC3339)
}

// openClients returns the old clients that count, and that no operator has accepted.
func openClients(clients []cutover.OldClient, now time.Time) []cutover.OldClient {
	return slices.DeleteFunc(slices.Clone(clients), func(c cutover.OldClient) bool { return c.Accepted != nil || !c.Counts(now) })
}

// addOldClients adds a reason for each old client that may still need Muster.
func (e *Ending) addOldClients(clients []cutover.OldClient, now time.Time) {
	open := openClients(clients, now)
	for _, c := range open[:min(len(open), namedClients)] {
		e.Reasons = append(e.Reasons, describeOldClient(c)+"; if it is replaced or gone for good, run "+acceptOldClients+" --client "+safetext.ShellWord(c.Name))
	}
	if more := len(open) - namedClients; more > 0 {
		e.Reasons = append(e.Reasons, fmt.Sprintf("%d of the %d old clients are not listed; if all are replaced or gone for good, run %s", more, len(open), acceptOldClients))
	}
}

// AcceptOldClients dismisses the old clients in d.Items, or all if it is empty, each until its next request.
func AcceptOldClients(ctx context.Context, st registry.Store, root registry.Root, d Decision) (list []Accepted, _ error) {
	stored, err := cutover.ReadOldClients(ctx, st, root)
	if err != nil {
		return nil, err
	}
	now := time.Now().UTC().Truncate(time.Millisecond)
	chosen, err := chooseClients(openClients(stored, now), d.Items, "has used the daemons within eight days without being accepted; see: muster cutover finish")
	if err != nil {
		return nil, err
	}
	for i, c := range chosen {
		a := cutover.Acceptance{Finding: cutover.OldClientFinding, Items: []string{c.Name}, What: describeOldClient(c), Time: now, By: d.By, Reason: d.Reason}
		chosen[i].Accepted = &a
		list = append(list, Accepted{Acceptance: a})
	}
	if err := cutover.SetAccepted(ctx, st, root, chosen); err != nil {
		return nil, err
	}
	return list, nil
}

// UnacceptOldClients undoes AcceptOldClients for the named clients, or for all if none is named.
func UnacceptOldClients(ctx context.Context, st registry.Store, root registry.Root, names []string) (list []Accepted, _ error) {
	stored, err := cutover.ReadOldClients(ctx, st, root)
	if err != nil {
		return nil, err
	}
	accepted := slices.DeleteFunc(stored, func(c cutover.OldClient) bool { return c.Accepted == nil })
	chosen, err := chooseClients(accepted, names, "is accepted; see: muster cutover accept")
	if err != nil {
		return nil, err
	}
	for i, c := range chosen {
		list = append(list, Accepted{Acceptance: *c.Accepted})
		chosen[i].Accepted = nil
	}
	if err := cutover.SetAccepted(ctx, st, root, chosen); err != nil {
		return nil, err
	}
	return list, nil
}

// chooseClients returns the named candidates, or all if none is named. predicate says what makes a client a candidate.
func chooseClients(candidates []cutover.OldClient, names []string, predicate string) ([]cutover.OldClient, error) {
	for _, name := range names {
		if !slices.ContainsFunc(candidates, func(c cutover.OldClient) bool { return c.Name == name }) {
			return nil, fmt.Errorf("%w: no old client %s %s", ErrNotFound, safetext.Name(name), predicate)
		}
	}
	if len(candidates) == 0 {
		return nil, fmt.Errorf("%w: no old client %s", ErrNotFound, predicate)
	}
	return slices.DeleteFunc(candidates, func(c cutover.OldClient) bool { return len(names) > 0 && !slices.Contains(names, c.Name) }), nil
}
