package logqueue

import (
	"fmt"
	"io"
	"os"
	"syscall"
)

// isJournal reports whether log is systemd's journal. The variable alone does not say so, because a
// process inherits it even if its stderr is redirected.
func isJournal(log io.Writer) bool {
	file, isFile := log.(*os.File)
	stream := os.Getenv("JOURNAL_STREAM")
	if !isFile || stream == "" {
		return false
	}
	info, err := file.Stat()
	if err != nil {
		return false
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stream == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
}
