// Command floor is the least that a durable server can do for a commit: it reads a request, waits
// for a sync that it shares with others, and writes a fixed answer. Its rate bounds Muster's.
//
// Usage: floor ADDRESS FILE ANSWER-BYTES
package main

import (
	"encoding/binary"
	"errors"
	"log"
	"net"
	"os"
	"strconv"
	"syscall"
)

const blockBytes, blocks = 4096, 4096

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: floor ADDRESS FILE ANSWER-BYTES")
	}
	size, err := strconv.ParseUint(os.Args[3], 10, 16)
	check(err)
	answer := append(binary.BigEndian.AppendUint32(nil, uint32(size)), make([]byte, size)...)
	f, err := os.Create(os.Args[2])
	check(err)
	for range blocks { // a sync is faster in space that has been written
		_, err := f.Write(make([]byte, blockBytes))
		check(err)
	}
	check(f.Sync())
	ln, err := net.Listen("tcp", os.Args[1])
	check(err)
	waiting := make(chan chan struct{}, 1024)
	go syncLoop(f, waiting)
	for {
		nc, err := ln.Accept()
		check(err)
		go serve(nc, waiting, answer)
	}
}

func syncLoop(f *os.File, waiting <-chan chan struct{}) {
	block := make([]byte, blockBytes)
	for n := int64(0); ; n++ {
		first := <-waiting
		more := len(waiting)
		_, err := f.WriteAt(block, n%blocks*blockBytes)
		check(errors.Join(err, syscall.Fdatasync(int(f.Fd()))))
		first <- struct{}{}
		for range more {
			<-waiting <- struct{}{}
		}
	}
}

// serve takes each read for one request, which holds for small ones on loopback.
func serve(nc net.Conn, waiting chan<- chan struct{}, answer []byte) {
	defer nc.Close()
	request, synced := make([]byte, blockBytes), make(chan struct{}, 1)
	for {
		if _, err := nc.Read(request); err != nil {
			return
		}
		waiting <- synced
		<-synced
		if _, err := nc.Write(answer); err != nil {
			return
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
