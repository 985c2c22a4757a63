package coordinator

import "context"

// confirmer is the optional part of a partition that another daemon can take over without
// notice. The answer to an operation that has written nothing then needs a confirmation.
type confirmer interface {
	// Ticket marks the present.
	Ticket() uint64
	// Confirm returns nil if the partition was still led here after the ticket was taken.
	Confirm(ctx context.Context, ticket uint64) error
	// Fresh reports whether that was so a short time ago.
	Fresh() bool
}

// proof is what a call needs before it may be answered.
type proof uint8

const (
	noProof     proof = iota // its records are committed, or it has failed
	freshProof               // of an operation that runs once: its answer comes from memory anyway
	strictProof              // of a read: it must show all that was acknowledged before it was submitted
)

// confirm waits for the proof that a call needs.
func (c *Call) confirm(ctx context.Context) error {
	if c.lead == nil || c.needs == noProof || c.needs == freshProof && c.lead.Fresh() {
		return nil
	}
	ticket := c.ticket
	if c.needs == freshProof {
		ticket = c.lead.Ticket()
	}
	err := c.lead.Confirm(ctx, ticket)
	if err != nil && ctx.Err() == nil {
		return forClient(err)
	}
	return err
}
