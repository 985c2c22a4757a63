package watchstream

import "context"

// These hints save etcd work. A store may ignore them, so the reader of a watch must still
// expect what it has declined.

type (
	previousKey struct{}
	omittedKey  struct{}
	exactKey    struct{}
	quietKey    struct{}
)

// WithoutPrevious returns a context whose watches need no Event.Previous. It costs etcd one
// read for each event and watch.
func WithoutPrevious(ctx context.Context) context.Context {
	return context.WithValue(ctx, previousKey{}, true)
}

// WantsPrevious reports whether a watch needs Event.Previous. One that has chosen a stream
// does not: it belongs to a view, which knows the previous values itself.
func WantsPrevious(ctx context.Context) bool {
	return ctx.Value(previousKey{}) == nil && Name(ctx) == ""
}

// Omit returns a context whose watches need no events below prefix.
func Omit(ctx context.Context, prefix string) context.Context {
	return context.WithValue(ctx, omittedKey{}, prefix)
}

// Omitted returns the prefix that was given to Omit, or "".
func Omitted(ctx context.Context) string {
	prefix, _ := ctx.Value(omittedKey{}).(string)
	return prefix
}

// Exact returns a context whose watches need only the key that equals their prefix.
func Exact(ctx context.Context) context.Context { return context.WithValue(ctx, exactKey{}, true) }

// IsExact reports whether ctx comes from Exact.
func IsExact(ctx context.Context) bool { return ctx.Value(exactKey{}) != nil }

// Quiet returns a context whose watches run beside a session. The session's renewals reveal a node
// that has stopped, so the store need not keep probing the node for the sake of these watches.
func Quiet(ctx context.Context) context.Context { return context.WithValue(ctx, quietKey{}, true) }

// IsQuiet reports whether ctx comes from Quiet.
func IsQuiet(ctx context.Context) bool { return ctx.Value(quietKey{}) != nil }
