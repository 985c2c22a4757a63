package api

// fallbackGroups is optionally implemented by Groups. The result of WithFallback also
// fetches and deletes the offsets in the registry.
type fallbackGroups interface {
	WithFallback() Groups
}

// groupsFor returns the Groups that serve a client's fetches and deletions. Muster's own
// clients handle the registry themselves and need the topic alone. They are recognized by
// id because OffsetDelete has no tagged fields, and released versions send no tag.
func (h *handlers) groupsFor(clientID string) Groups {
	switch clientID {
	case "muster", "muster-daemon", "muster-migrate", "muster-offsets":
		return h.opts.Groups
	}
	if g, ok := h.opts.Groups.(fallbackGroups); ok {
		return g.WithFallback()
	}
	return h.opts.Groups
}
