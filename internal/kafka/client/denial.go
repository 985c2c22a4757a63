package client

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
)

// WithoutKey tells the user what it means that a Dialer [LacksKey].
const WithoutKey = "etcd denies this process the cluster key, so it has only the rights of its network"

// LacksKey reports whether d has found that daemons take the cluster key, and may not read it.
func LacksKey(d Dialer) bool {
	if d.directory == nil {
		return false
	}
	d.directory.mu.Lock()
	defer d.directory.mu.Unlock()
	return d.directory.denied
}

// ExplainDenial adds to a refusal for lack of a right why d has no more rights. It returns any
// other error unchanged.
func ExplainDenial(d Dialer, err error) error {
	if IsDenial(err) && LacksKey(d) {
		return fmt.Errorf("%w (%s)", err, WithoutKey)
	}
	return err
}

// IsDenial reports whether err says that a right on a topic or a group is missing.
func IsDenial(err error) bool {
	return errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.GroupAuthorizationFailed)
}
