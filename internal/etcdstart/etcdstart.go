// Package etcdstart lets the daemon take part in the start of its embedded etcd. The hooks travel in
// the context, because the signature of etcd.Admit is released.
package etcdstart

import "context"

// Hooks are what etcd.Admit calls. Each function may be nil.
type Hooks struct {
	// ClusterKey is the key of the registry that has the cluster's id.
	ClusterKey string
	// CheckCluster gets the id that the other members have, before this one joins them. An error refuses the start.
	CheckCluster func(id string) error
	// WaitsToJoin gets the reason after each attempt of an empty member to join, or "" once the wait is over.
	// etcd.StartServer calls it too, if a proxy is in the way to the other members.
	WaitsToJoin func(reason string)
	// MayUseProxy is called by etcd.StartServer if the environment has a proxy. From then on, ask returns the
	// failure of that proxy on the way to another member, or nil.
	MayUseProxy func(ask func(context.Context) error)
}

type key struct{}

// With returns a context that carries hooks.
func With(ctx context.Context, hooks Hooks) context.Context {
	return context.WithValue(ctx, key{}, hooks)
}

// From returns the hooks of ctx, or empty ones.
func From(ctx context.Context) Hooks {
	hooks, _ := ctx.Value(key{}).(Hooks)
	return hooks
}
