package main

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"time"
)

const distantRoundTrip = 250 * time.Millisecond

// startDistantMember times the start of a lone worker whose etcd is far away, but not busy.
func (b *bench) startDistantMember(ctx context.Context) error {
	return b.withEachBuild(ctx, fleetPartitions, func(build fleetBuild, d *daemon) error {
		address, end, err := startDelayingRelay(ctx, strings.TrimPrefix(d.etcd, "http://"), distantRoundTrip/2)
		if err != nil {
			return err
		}
		defer end()
		f, err := b.startFleet(build.crowd, "http://"+address, 1, 1)
		if err != nil {
			return err
		}
		defer f.Kill()
		if err := f.await(ctx); err != nil {
			return err
		}
		b.figure("scale", "a lone worker"+build.label+" starts at a round trip of 250 ms", "s").addTime(time.Since(f.Started))
		return nil
	})
}

// startDelayingRelay forwards connections to a server until end is called, and delays each direction.
func startDelayingRelay(ctx context.Context, to string, delay time.Duration) (address string, end func(), _ error) {
	ln, err := net.Listen("tcp", loopback(0))
	if err != nil {
		return "", nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var work sync.WaitGroup
	work.Go(func() {
		for client, err := ln.Accept(); err == nil; client, err = ln.Accept() {
			server, err := new(net.Dialer).DialContext(ctx, "tcp", to)
			if err != nil {
				client.Close()
				continue
			}
			work.Go(func() { forwardLate(ctx, server, client, delay) })
			work.Go(func() { forwardLate(ctx, client, server, delay) })
		}
	})
	return ln.Addr().String(), func() {
		ln.Close()
		cancel()
		work.Wait()
	}, nil
}

// forwardLate keeps reading while earlier bytes wait, so that the delays do not add up.
func forwardLate(ctx context.Context, dst, src net.Conn, delay time.Duration) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	defer dst.Close()
	defer context.AfterFunc(ctx, func() { src.Close() })()
	chunks := make(chan chunk, 1024)
	go func() {
		defer close(chunks)
		for {
			data := make([]byte, 16<<10)
			n, err := src.Read(data)
			if err != nil {
				return
			}
			chunks <- chunk{data[:n], time.Now().Add(delay)}
		}
	}()
	for c := range chunks {
		err1 := sleep(ctx, time.Until(c.due))
		_, err2 := dst.Write(c.data)
		if errors.Join(err1, err2) != nil {
			src.Close() // that ends the reader, and so this loop
		}
	}
}
