package upstreaminfo

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

const (
	// AnswerLimit is how long a tool waits for one daemon's report.
	AnswerLimit = 5 * time.Second
	// headStart is how long AskAny waits for a daemon before it also asks the next one.
	headStart = 250 * time.Millisecond
	// topicsPerReport keeps a request well below a broker's limits.
	topicsPerReport = 1000
)

// AskAny returns the report of a daemon that reaches Kafka, and that daemon's address. If no daemon
// reaches Kafka, it returns a report with Trouble. It fails only if no daemon answers.
func AskAny(ctx context.Context, d client.Dialer, addresses []string, topics ...string) (r Report, address string, err error) {
	if len(addresses) == 0 {
		return r, "", registry.ErrNoBroker
	}
	type answer struct {
		Report
		address string
		err     error
	}
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, AnswerLimit)
	defer cancel()
	answers := make(chan answer, len(addresses))
	unasked := rand.Perm(len(addresses))
	var errs []error
	for open := len(addresses); open > 0; {
		if len(unasked) > 0 {
			next := addresses[unasked[0]]
			unasked = unasked[1:]
			asking.Go(func() {
				r, err := Ask(ctx, d, next, topics...)
				answers <- answer{r, next, err}
			})
		}
		select {
		case <-time.After(headStart):
		case a := <-answers:
			open--
			switch {
			case a.err != nil:
				errs = append(errs, a.err)
			case a.Trouble == "":
				return a.Report, a.address, nil
			default:
				r, address = a.Report, a.address
			}
		}
	}
	if address == "" {
		return r, "", client.JoinErrors(errs...)
	}
	return r, address, nil
}

// AskTopics returns what Kafka says now about any number of topics. It omits those without an answer.
func AskTopics(ctx context.Context, d client.Dialer, addresses, names []string) map[string]Topic {
	topics := map[string]Topic{}
	for part := range slices.Chunk(names, topicsPerReport) {
		if report, _, err := AskAny(ctx, d, addresses, part...); err == nil && report.Trouble == "" {
			maps.Copy(topics, report.Topics)
		}
	}
	return topics
}

// AskDenials is like AskTopics, but returns the Denial of each topic.
func AskDenials(ctx context.Context, d client.Dialer, addresses, names []string) map[string]string {
	denials := map[string]string{}
	for name, t := range AskTopics(ctx, d, addresses, names) {
		denials[name] = t.Denial(name)
	}
	return denials
}
