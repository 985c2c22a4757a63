// Package outwait marks the context of a command that waits for a slow etcd instead of failing.
// A supervisor would only start such a command again, which asks the slow etcd more.
package outwait

import "context"

type key struct{}

// Allow returns a context with the mark.
func Allow(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, true) }

// Allowed reports whether ctx comes from Allow.
func Allowed(ctx context.Context) bool { return ctx.Value(key{}) != nil }

type listenerKey struct{}

// Listen returns a context in which Tell calls f.
func Listen(ctx context.Context, f func(cause error)) context.Context {
	return context.WithValue(ctx, listenerKey{}, f)
}

// Heard reports whether ctx comes from Listen.
func Heard(ctx context.Context) bool { return ctx.Value(listenerKey{}) != nil }

// Tell says why the command still waits for etcd, or with nil that the wait is over.
func Tell(ctx context.Context, cause error) {
	if f, ok := ctx.Value(listenerKey{}).(func(error)); ok {
		f(cause)
	}
}
