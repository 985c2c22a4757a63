package behind

import (
	"context"
	"math/rand/v2"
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
