// Package hedge asks equal servers so that a dead one costs little, and a slow one can still answer.
package hedge

import (
	"context"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
)

// Failures has the error of each address.
type Failures map[string]error

// Error names each address with its error.
func (f Failures) Error() string {
	var parts []string
	for _, address := range slices.Sorted(maps.Keys(f)) {
		parts = append(parts, address+": "+f[address].Error())
	}
	return strings.Join(parts, "; ")
}

// First asks the addresses in order, each when the one before has failed or has been silent for delay.
// It returns the first answer, or else the failures of all. No call of ask outlasts it.
func First[T any](ctx context.Context, addresses []string, delay time.Duration, ask func(context.Context, string) (T, error)) (none T, _ Failures) {
	type result struct {
		address string
		answer  T
		err     error
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan result, len(addresses))
	failures := Failures{}
	for asked, failed := 0, 0; failed < len(addresses); {
		var next <-chan time.Time
		if asked < len(addresses) {
			address := addresses[asked]
			wg.Go(func() {
				answer, err := ask(ctx, address)
				results <- result{address, answer, err}
			})
			asked, next = asked+1, time.After(delay)
		}
		select {
		case <-next:
		case r := <-results:
			if r.err == nil {
				return r.answer, nil
			}
			failures[r.address] = r.err
			failed++
		}
	}
	return none, failures
}

// Resolved is First for the IP addresses of one host:port, since a name may stand for several servers.
func Resolved[T any](ctx context.Context, address string, delay time.Duration, ask func(context.Context, string) (T, error)) (none T, _ error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return none, err
	}
	targets, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return none, err
	}
	for i, ip := range targets {
		targets[i] = net.JoinHostPort(ip, port)
	}
	answer, failures := First(ctx, targets, delay, ask)
	for _, target := range targets {
		err = failures[target]
		if op, ok := err.(*net.OpError); !ok || op.Op != "dial" { // a server that was reached says more
			break
		}
	}
	return answer, err
}

// Prefer returns the addresses with good in front, if it is among them.
func Prefer(addresses []string, good string) []string {
	at := max(slices.Index(addresses, good), 0)
	return slices.Concat(addresses[at:], addresses[:at])
}
