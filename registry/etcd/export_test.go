package etcd

// Unasked returns options with which a member starts without Admit, and founds a cluster with any majority.
func Unasked(o ServerOptions) ServerOptions {
	o.admitted = true
	return o
}
