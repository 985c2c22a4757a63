package wire

import (
	"bytes"
	"fmt"
	"reflect"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file finds out how the codec lays a request out, in each version, so that a
// frame can be measured before it is decoded (measure.go). There is no table of that
// to keep: the codec is asked. A field of a request is changed, and what becomes of
// the encoding tells whether that version has it, and whether as a tagged field.

// layout is how a struct is encoded in one version of one request.
type layout []field

// field is one field in that order; neighbours of fixed width are one.
type field struct {
	kind  fieldKind
	width int    // fieldFixed: bytes
	elem  layout // fieldArray and fieldOptional: what is in it
	size  int    // bytes of memory that one elem takes, without what it points to
	deep  bool   // fieldTags: known ones have arrays
}

type fieldKind int

const (
	fieldFixed    fieldKind = iota
	fieldString             // its length in 2 bytes, or compact
	fieldBytes              // its length in 4 bytes, or compact
	fieldArray              // its length in 4 bytes, or compact
	fieldOptional           // a struct after a byte that says whether it is there
	fieldTags               // a section of tagged fields
)

// learned caches layoutOf. A layout depends only on the codec and is never changed, and learning
// them all is most of the time that it takes to create a server.
var learned sync.Map

func layoutOf(key, version int16) layout {
	id := [2]int16{key, version}
	l, ok := learned.Load(id)
	if !ok {
		l, _ = learned.LoadOrStore(id, learnLayout(key, version))
	}
	return l.(layout)
}

// learnLayout asks the codec for the layout of a key's requests in a version.
func learnLayout(key, version int16) layout {
	req := kmsg.RequestForKey(key)
	req.SetVersion(version)
	l := learner{flexible: req.IsFlexible(), encode: func() []byte { return req.AppendTo(nil) }}
	return l.structure(reflect.ValueOf(req).Elem())
}

// learner changes one field at a time in the request that encode encodes.
type learner struct {
	flexible bool
	encode   func() []byte
}

var tagsType = reflect.TypeFor[kmsg.Tags]()

// structure learns the fields of v, which has default values, also afterwards.
func (l learner) structure(v reflect.Value) layout {
	var all layout
	tags := field{kind: fieldTags}
	for i := range v.NumField() {
		f := v.Field(i)
		if v.Type().Field(i).Name == "Version" && v.Addr().Type().Implements(reflect.TypeFor[kmsg.Request]()) || f.Type() == tagsType {
			continue
		}
		fields, tagged := l.field(f)
		all = append(all, fields...)
		tags.deep = tags.deep || tagged && hasArray(f.Type())
	}
	if l.flexible {
		all = append(all, tags)
	}
	return merge(all)
}

// field learns one field. Without fields this version does not have it, or has it as
// a tagged one.
func (l learner) field(f reflect.Value) (fields layout, tagged bool) {
	before := reflect.New(f.Type()).Elem()
	before.Set(f)
	defer f.Set(before)
	switch f.Kind() {
	case reflect.Struct:
		fields = l.structure(f)
		if len(fields) == 0 || l.flexible && len(fields) == 1 { // nothing but tags: its fields belong to a tagged field
			return nil, true
		}
		return fields, false
	case reflect.Slice:
		if f.Type().Elem().Kind() != reflect.Uint8 {
			return l.array(f)
		}
	case reflect.Pointer:
		if f.Type().Elem().Kind() == reflect.Struct {
			return l.optional(f)
		}
	}
	kind, width, grows := fieldFixed, int(f.Type().Size()), 0
	switch f.Kind() {
	case reflect.String, reflect.Pointer:
		kind, grows = fieldString, 1
	case reflect.Slice:
		kind, grows = fieldBytes, 1
	}
	if grows > 0 {
		f.SetZero()
		width = 0
	}
	without := l.encode()
	change(f)
	with := l.encode()
	switch {
	case bytes.Equal(with, without):
		return nil, false
	case len(with) != len(without)+grows:
		return nil, true
	}
	return layout{{kind: kind, width: width}}, false
}

// array learns a field that is one, of structs or of anything else.
func (l learner) array(f reflect.Value) (layout, bool) {
	var size [3]int
	f.SetZero() // a tagged field may tell an empty array from none
	for n := range size {
		if n > 0 {
			f.Set(reflect.MakeSlice(f.Type(), n, n))
		}
		for i := range n {
			setDefault(f.Index(i))
		}
		size[n] = len(l.encode())
	}
	switch {
	case size[1] == size[0]:
		return nil, false
	case size[1]-size[0] != size[2]-size[1]: // the first brings a tag with it
		return nil, true
	}
	f.Set(f.Slice(0, 1))
	elem := f.Index(0)
	out := field{kind: fieldArray, size: int(elem.Type().Size())}
	if elem.Kind() == reflect.Struct {
		out.elem = l.structure(elem)
	} else {
		out.elem, _ = l.field(elem)
	}
	return layout{out}, false
}

// optional learns a field that is a struct or null.
func (l learner) optional(f reflect.Value) (layout, bool) {
	f.SetZero()
	without := l.encode()
	f.Set(reflect.New(f.Type().Elem()))
	setDefault(f.Elem())
	with := l.encode()
	if bytes.Equal(with, without) {
		return nil, false
	}
	for i := range without {
		if with[i] == without[i] {
			continue
		}
		if int8(without[i]) == -1 && with[i] == 1 {
			return layout{{kind: fieldOptional, elem: l.structure(f.Elem()), size: int(f.Type().Elem().Size())}}, false
		}
		break
	}
	return nil, true
}

// change gives f another value, of one byte more if it has a length.
func change(f reflect.Value) {
	switch f.Kind() {
	case reflect.Bool:
		f.SetBool(!f.Bool())
	case reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		f.SetInt(f.Int() ^ 1)
	case reflect.Uint8, reflect.Uint16, reflect.Uint32:
		f.SetUint(f.Uint() ^ 1)
	case reflect.Float64:
		f.SetFloat(f.Float() + 1)
	case reflect.Array: // a UUID
		change(f.Index(0))
	case reflect.String:
		f.SetString("x")
	case reflect.Pointer: // to a string
		f.Set(reflect.New(f.Type().Elem()))
		change(f.Elem())
	case reflect.Slice:
		f.SetBytes([]byte("x"))
	default:
		panic(fmt.Sprintf("wire: the codec has a field of type %s", f.Type()))
	}
}

func setDefault(v reflect.Value) {
	if d, ok := v.Addr().Interface().(interface{ Default() }); ok {
		d.Default()
	}
}

func hasArray(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Slice:
		return t.Elem().Kind() != reflect.Uint8
	case reflect.Pointer:
		return hasArray(t.Elem())
	case reflect.Struct:
		for i := range t.NumField() {
			if hasArray(t.Field(i).Type) {
				return true
			}
		}
	}
	return false
}

// merge makes one of neighbours of fixed width.
func merge(fields layout) layout {
	var out layout
	for _, f := range fields {
		if n := len(out); n > 0 && f.kind == fieldFixed && out[n-1].kind == fieldFixed {
			out[n-1].width += f.width
			continue
		}
		out = append(out, f)
	}
	return out
}
