// Package boltfile reads a database of bbolt that may be damaged.
//
// bbolt itself cannot do that, not even in Tx.Check: it follows the pages on a goroutine of its own, where a damaged
// page causes a panic, a fault or an endless loop. This package checks all that bbolt checks there. The pages have no
// checksums, so damage within a key or a value may go unseen.
package boltfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"runtime/debug"

	"golang.org/x/sys/unix"
)

// These are from bbolt's package internal/common. A page begins with its id, flags, count of elements and count of
// further pages. An element of a branch has its key's position and size, and a page's id. An element of a leaf has flags,
// its key's position and size, and its value's size.
const (
	magic, version                        = 0xED0CDAED, 2
	pageHeader, elementSize, bucketHeader = 16, 16, 16
	metaSummed                            = 56 // the bytes before the checksum
	branchPage, leafPage                  = 1, 2
	bucketElement                         = 1
)

var order = binary.NativeEndian

// A Damage says what is wrong with a file.
type Damage struct{ error }

// Walk calls visit for each key of each bucket at the top level. The slices are valid only during the call. An
// empty file has no keys. Walk returns an error of visit as a [Damage].
func Walk(path string, visit func(bucket, key, value []byte) error) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		return err
	}
	data, err := unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("map %s: %w", path, err)
	}
	_ = unix.Madvise(data, unix.MADV_WILLNEED) // it only saves time on a cold disk
	w := walk{data: data, visit: visit}
	if err := w.readFile(); err != nil {
		return errors.Join(Damage{err}, unix.Munmap(data))
	}
	return unix.Munmap(data)
}

type walk struct {
	data     []byte
	visit    func(bucket, key, value []byte) error
	pageSize uint64
	reached  []bool // by page id
}

func (w *walk) readFile() (err error) {
	// The disk's failure to read a page is a fault.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			if _, isFault := r.(interface{ Addr() uintptr }); !isFault {
				panic(r)
			}
			err = errors.New("the disk cannot read it")
		}
	}()
	meta := w.metaAt(0)
	w.pageSize = uint64(os.Getpagesize())
	if meta != nil {
		w.pageSize = uint64(order.Uint32(meta[8:]))
	}
	transaction := func(meta []byte) uint64 { return order.Uint64(meta[48:]) }
	second := w.metaAt(w.pageSize)
	secondIsNewer := meta != nil && second != nil && transaction(second) > transaction(meta)
	if meta == nil || secondIsNewer {
		meta = second
	}
	if meta == nil {
		return errors.New("it has no valid header")
	}
	w.reached = make([]bool, min(order.Uint64(meta[40:]), uint64(len(w.data))/w.pageSize))
	return w.readPage(order.Uint64(meta[16:]), nil, nil, nil)
}

// metaAt returns the meta data of the page at that offset, or nil if they are not valid.
func (w *walk) metaAt(offset uint64) []byte {
	meta, ok := cut(w.data, offset+pageHeader, metaSummed+8)
	if !ok || order.Uint32(meta) != magic || order.Uint32(meta[4:]) != version {
		return nil
	}
	sum := fnv.New64a()
	sum.Write(meta[:metaSummed])
	if sum.Sum64() != order.Uint64(meta[metaSummed:]) {
		return nil
	}
	return meta
}

// cut returns a part of b, unless that reaches beyond its end.
func cut(b []byte, offset, size uint64) (_ []byte, ok bool) {
	if offset+size > uint64(len(b)) {
		return nil, false
	}
	return b[offset : offset+size], true
}

// readPage reads a page and those below it. Their keys must be at least low, and less than high unless that is nil.
// bucket is nil for the pages that list the buckets.
func (w *walk) readPage(id uint64, bucket, low, high []byte) error {
	if id >= uint64(len(w.reached)) {
		return fmt.Errorf("it ends before page %d", id)
	}
	page := w.data[id*w.pageSize:]
	last := id + uint64(order.Uint32(page[12:]))
	if order.Uint64(page) != id {
		return brokenPage(id)
	}
	if last >= uint64(len(w.reached)) {
		return fmt.Errorf("it ends before page %d", last)
	}
	for i := id; i <= last; i++ {
		if w.reached[i] {
			return brokenPage(id)
		}
		w.reached[i] = true
	}
	return w.readElements(id, page[:(last-id+1)*w.pageSize], bucket, low, high)
}

func brokenPage(id uint64) error { return fmt.Errorf("page %d is broken", id) }

// An element is a key, with a value in a leaf, or with a page's id in a branch.
type element struct {
	key, value []byte
	child      uint64
	isBucket   bool
}

// elementAt returns false if the element reaches beyond the page, or has no key.
func elementAt(page []byte, i uint64, isLeaf bool) (e element, ok bool) {
	at := pageHeader + i*elementSize
	header, ok := cut(page, at, elementSize)
	if !ok {
		return e, false
	}
	field := func(n int) uint64 { return uint64(order.Uint32(header[4*n:])) }
	if !isLeaf {
		e.key, ok = cut(page, at+field(0), field(1))
		e.child = order.Uint64(header[8:])
		return e, ok && len(e.key) > 0
	}
	both, ok := cut(page, at+field(1), field(2)+field(3))
	if !ok {
		return e, false
	}
	e.key, e.value = both[:field(2)], both[field(2):]
	e.isBucket = field(0)&bucketElement != 0
	return e, len(e.key) > 0
}

// readElements is readPage for the contents of a page, or for those of a small bucket within the page with that id.
func (w *walk) readElements(id uint64, page, bucket, low, high []byte) error {
	flags, count := order.Uint16(page[8:]), uint64(order.Uint16(page[10:]))
	isLeaf := flags == leafPage
	if !isLeaf && (flags != branchPage || count == 0) {
		return brokenPage(id)
	}
	for i := range count {
		e, ok := elementAt(page, i, isLeaf)
		next := high
		if ok && i+1 < count {
			var following element
			following, ok = elementAt(page, i+1, isLeaf)
			next = following.key
		}
		isOrdered := bytes.Compare(low, e.key) <= 0 && (next == nil || bytes.Compare(e.key, next) < 0)
		var err error
		switch {
		case !ok || !isOrdered:
			err = brokenPage(id)
		case !isLeaf:
			err = w.readPage(e.child, bucket, e.key, next)
		case e.isBucket != (bucket == nil): // the top level has only buckets, and etcd does not nest them
			err = brokenPage(id)
		case e.isBucket:
			err = w.readBucket(id, e.key, e.value)
		default:
			err = w.visit(bucket, e.key, e.value)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// readBucket reads the bucket that a value in the page with that id describes.
func (w *walk) readBucket(id uint64, name, value []byte) error {
	switch {
	case len(value) >= bucketHeader && order.Uint64(value) != 0:
		return w.readPage(order.Uint64(value), name, nil, nil)
	case len(value) < bucketHeader+pageHeader || order.Uint16(value[bucketHeader+8:]) != leafPage:
		return brokenPage(id)
	}
	return w.readElements(id, value[bucketHeader:], name, nil, nil)
}
