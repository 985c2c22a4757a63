package zookeeper

import (
	"fmt"
	"io"
	"net"
	"time"
)

// version names the release of ZooKeeper whose requests are all served.
const version = "3.4.14-muster, built on 01/01/2026 00:00 GMT"

func isWord(b []byte) bool {
	for _, c := range b {
		if c < 'a' || c > 'z' {
			return false
		}
	}
	return true
}

// answerWord answers a four-letter word.
func (s *Server) answerWord(socket net.Conn, word string) {
	switch r := s.replica.Load(); {
	case word == "ruok":
		fmt.Fprint(socket, "imok")
	case word == "envi":
		fmt.Fprintf(socket, "Environment:\nzookeeper.version=%s\n", version)
	case r == nil:
		fmt.Fprintln(socket, "This ZooKeeper instance is not currently serving requests")
	case word == "isro":
		fmt.Fprint(socket, "rw")
	}
	// Closing with unread input, such as echo's newline, would reset the connection.
	if tcp, ok := socket.(*net.TCPConn); ok {
		tcp.CloseWrite()
		tcp.SetReadDeadline(time.Now().Add(time.Second))
		io.CopyN(io.Discard, tcp, smallBuffer)
	}
}
