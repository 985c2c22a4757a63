package groupregistry

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/keys"
)

// checkReaders refuses the first Kafka client of a group that a reader without a registration is
// using. Both would read all records. The check precedes the protocol key, under which that reader's
// commits would no longer count.
func (w *Writer) checkReaders(ctx context.Context, group string) error {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	f, err := keys.ReadAuthority(ctx, w.opts.Store, w.opts.Root, group, 0)
	if _, objection := f.Decide(authority.JoinKafka, authority.ByCutover); objection != nil { // see passGate
		return unregisteredReader(objection.Text)
	}
	return err
}

// unregisteredReader is a refusal like inTheWay.
type unregisteredReader string

func (r unregisteredReader) Error() string { return string(r) }

func (unregisteredReader) Unwrap() error { return kerr.InconsistentGroupProtocol }
