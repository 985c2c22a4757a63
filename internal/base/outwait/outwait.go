// Package outwait marks the context of a command that waits for a slow etcd instead of failing.
// A supervisor would only start such a command again, which asks the slow etcd more.
package outwait

import "context"

type key struct{}

// Allow returns a context with the mark.
func Allow(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, true) }

// Allowed reports whether ctx comes from Allow.
func Allowed(ctx context.Context) bool { return ctx.Value(key{}) != nil }
