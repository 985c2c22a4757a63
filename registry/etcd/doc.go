// Package etcd is not for users: it runs the daemon's etcd server inside its process. A program connects to
// etcd with [github.com/muster-io/muster/registry/etcdclient], which does not link the server.
package etcd
