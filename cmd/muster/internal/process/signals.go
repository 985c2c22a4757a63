package process

import (
	"os"
	"time"
)

// OneRequest is the time after a signal within which further signals are the same request to stop. A
// signal can arrive by two ways: timeout(1), for example, signals its child and then its process group.
const OneRequest = 500 * time.Millisecond

// SkipRepeats follows the receipt of a signal. It drops those of the same request, and returns early if
// signals is closed.
func SkipRepeats(signals <-chan os.Signal) {
	over := time.After(OneRequest)
	for open := true; open; {
		select {
		case _, open = <-signals:
		case <-over:
			for range len(signals) { // this goroutine may not have run in between
				<-signals
			}
			return
		}
	}
}
