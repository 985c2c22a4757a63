package zookeeper

import "encoding/binary"

// A decoder reads jute, ZooKeeper's encoding. After an error it returns zero values.
type decoder struct {
	rest []byte
	err  error
}

func (d *decoder) fail(err error) {
	d.rest = nil
	if d.err == nil {
		d.err = err
	}
}

func (d *decoder) next(n int) []byte {
	if n < 0 || n > len(d.rest) {
		d.fail(errMarshalling)
		return nil
	}
	b := d.rest[:n:n]
	d.rest = d.rest[n:]
	return b
}

func (d *decoder) number(size int) (n int64) {
	for _, b := range d.next(size) {
		n = n<<8 | int64(b)
	}
	return n
}

func (d *decoder) bool() bool     { return d.number(1) != 0 }
func (d *decoder) int32() int32   { return int32(d.number(4)) }
func (d *decoder) int64() int64   { return d.number(8) }
func (d *decoder) string() string { return string(d.buffer()) }

// buffer returns a part of the input, or nil for null.
func (d *decoder) buffer() []byte {
	n := d.int32()
	if n == -1 {
		return nil
	}
	return d.next(int(n))
}

// vector calls item for each element. A false count ends with the input.
func (d *decoder) vector(item func()) {
	for n := d.int32(); n > 0 && d.err == nil; n-- {
		item()
	}
}

// An encoder appends jute.
type encoder []byte

func (e *encoder) int32(n int32) { *e = binary.BigEndian.AppendUint32(*e, uint32(n)) }
func (e *encoder) int64(n int64) { *e = binary.BigEndian.AppendUint64(*e, uint64(n)) }

func (e *encoder) bool(b bool) {
	*e = append(*e, 0)
	if b {
		(*e)[len(*e)-1] = 1
	}
}

func (e *encoder) string(s string) {
	e.int32(int32(len(s)))
	*e = append(*e, s...)
}

func (e *encoder) buffer(b []byte) {
	if b == nil {
		e.int32(-1)
		return
	}
	e.int32(int32(len(b)))
	*e = append(*e, b...)
}

// frame appends what body writes, after its length.
func (e *encoder) frame(body func(*encoder)) {
	start := len(*e)
	e.int32(0)
	body(e)
	binary.BigEndian.PutUint32((*e)[start:], uint32(len(*e)-start-4))
}
