package registry

import (
	"cmp"
	"math/rand/v2"
	"strconv"
	"strings"
)

// WatchHints save the store work. A store may ignore them, so the reader of a watch must still expect
// what it has declined. A Store that wraps another one passes them on.
type WatchHints struct {
	// Stream carries the watch. A watch on any stream but the shared one gets no Event.Previous.
	Stream WatchStream
	// NoPrevious declines Event.Previous, which costs etcd one read for each event and watch.
	NoPrevious bool
	// Exact declines all keys but the one that equals the prefix.
	Exact bool
	// Omit declines the keys below this prefix.
	Omit string
	// First and End, if both are set, decline the keys before First, and those from End on.
	First, End string
	// Quiet says that the watch runs beside a session. The session's renewals reveal a node that has
	// stopped, so the store need not keep probing the node for the sake of this watch.
	Quiet bool
}

// JoinWatchHints returns all that the hints of one call say. Of two streams, omitted prefixes or ranges, the first counts.
func JoinWatchHints(hints []WatchHints) (all WatchHints) {
	for _, h := range hints {
		all.Stream = cmp.Or(all.Stream, h.Stream)
		all.NoPrevious = all.NoPrevious || h.NoPrevious
		all.Exact = all.Exact || h.Exact
		all.Omit = cmp.Or(all.Omit, h.Omit)
		if all.End == "" {
			all.First, all.End = h.First, h.End
		}
		all.Quiet = all.Quiet || h.Quiet
	}
	return all
}

// A WatchStream names one of a store's streams of watches. The zero value is the one that all other watches share.
//
// etcd answers a progress request to every watch of a stream, and not at all while one of them is catching
// up. Hundreds of views on one stream would flood each other, time out, and keep each other silent with
// their new watches.
type WatchStream string

// maxStreams is a limit because etcd's client never closes a stream that a late progress request has opened.
const maxStreams = 256

// RandomStream returns one of several streams.
func RandomStream() WatchStream { return WatchStream(strconv.Itoa(rand.IntN(maxStreams))) }

const viewStreamPrefix = "view-"

// RandomViewStream is like RandomStream, but the stream's watches end when its connection breaks. etcd's
// client would resume them silently, even on a store that was restored meanwhile.
func RandomViewStream() WatchStream { return viewStreamPrefix + RandomStream() }

// OfView reports whether s comes from RandomViewStream.
func (s WatchStream) OfView() bool { return strings.HasPrefix(string(s), viewStreamPrefix) }
