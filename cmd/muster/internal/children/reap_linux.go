package children

import (
	"os"
	"os/signal"
	"sync"

	"golang.org/x/sys/unix"
)

// ReapOrphans reaps each child of this process, until stop. The first process of a container adopts
// all orphans there, and a process inherits the children of a shell that executes it. The Runner
// needs no exit status of its watchdog, so that may be reaped here too.
func ReapOrphans() (stop func()) {
	exits := make(chan os.Signal, 1)
	signal.Notify(exits, unix.SIGCHLD)
	var reaping sync.WaitGroup
	reaping.Go(func() {
		for open := true; open; _, open = <-exits {
			for {
				if pid, _ := unix.Wait4(-1, nil, unix.WNOHANG, nil); pid <= 0 {
					break
				}
			}
		}
	})
	return func() {
		signal.Stop(exits)
		close(exits)
		reaping.Wait()
	}
}
