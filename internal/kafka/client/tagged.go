package client

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Field returns the value of a tagged field, and whether it is there.
func Field(tags *kmsg.Tags, tag uint32) (value []byte, found bool) {
	tags.Each(func(key uint32, v []byte) {
		if key == tag {
			value, found = v, true
		}
	})
	return value, found
}

// HasField reports whether a tagged field is there.
func HasField(tags *kmsg.Tags, tag uint32) bool {
	_, found := Field(tags, tag)
	return found
}

// AskTagged sends ApiVersions with a tagged field, and returns the fields of the response.
func (c *Cluster) AskTagged(ctx context.Context, node Node, tag uint32, value []byte) (*kmsg.Tags, error) {
	b, err := c.Connect(ctx, node)
	if err != nil {
		return nil, err
	}
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = "muster", "unknown"
	req.UnknownTags.Set(tag, value)
	res, err := req.RequestWith(ctx, b)
	if err != nil {
		return nil, err
	}
	return &res.UnknownTags, nil
}
