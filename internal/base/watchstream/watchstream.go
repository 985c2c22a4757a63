// Package watchstream spreads the views of a process over several of etcd's watch streams.
//
// etcd answers a progress request to every watch of a stream, and not at all while one of
// them is catching up. Hundreds of views on one stream would flood each other, time out, and
// keep each other silent with their new watches.
package watchstream

import (
	"context"
	"math/rand/v2"
	"strconv"
	"strings"
)

// maxStreams is a limit because etcd's client never closes a stream that a late progress
// request has opened.
const maxStreams = 256

type key struct{}

// Choose returns a context whose watches and progress requests share a random stream.
func Choose(ctx context.Context) context.Context {
	return context.WithValue(ctx, key{}, strconv.Itoa(rand.IntN(maxStreams)))
}

const viewPrefix = "view-"

// ChooseForView is like Choose, but the stream's watches end when its connection breaks. etcd's
// client would resume them silently, even on a store that was restored meanwhile.
func ChooseForView(ctx context.Context) context.Context {
	return context.WithValue(ctx, key{}, viewPrefix+strconv.Itoa(rand.IntN(maxStreams)))
}

// OfView reports whether name is that of a stream from ChooseForView.
func OfView(name string) bool { return strings.HasPrefix(name, viewPrefix) }

// Name returns the stream that was chosen for ctx, or "" if none was.
func Name(ctx context.Context) string {
	name, _ := ctx.Value(key{}).(string)
	return name
}
