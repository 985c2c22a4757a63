package scenario

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// render writes a message in the notation of scenarios: an error by name, then whatever is not the protocol's default.
func (n *names) render(message any) string {
	if list, ok := message.(*kmsg.ListGroupsResponse); ok {
		list.Groups = slices.DeleteFunc(list.Groups, func(g kmsg.ListGroupsResponseGroup) bool {
			return !strings.HasSuffix(g.Group, n.suffix) // other scenarios' groups, and those of earlier runs
		})
	}
	return strings.Join(n.fields(reflect.ValueOf(message).Elem()), " ")
}

func (n *names) fields(v reflect.Value) []string {
	var out []string
	if code := v.FieldByName("ErrorCode"); code.IsValid() {
		out = append(out, errorName(int16(code.Int())))
	}
	defaults := newDefault(v.Type())
	for i := range v.NumField() {
		name, field := v.Type().Field(i).Name, v.Field(i)
		switch name {
		case "Version", "ErrorCode", "ErrorMessage", "NodeID", "ThrottleMillis", "UnknownTags":
			continue
		}
		same := reflect.DeepEqual(field.Interface(), defaults.Field(i).Interface())
		if same && name != "Partition" && name != "Offset" || isEmpty(field) {
			continue
		}
		text := n.value(field)
		if (name == "Host" || name == "Port") && text != "-1" {
			text = "..."
		}
		if (name == "MemberID" || name == "LeaderID") && field.Kind() == reflect.String {
			text = n.showMember(field.String())
		}
		out = append(out, name+"="+text)
	}
	return out
}

// isEmpty is true for empty lists and texts, null or not: older versions cannot tell the two apart.
func isEmpty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Pointer:
		return v.IsNil() || isEmpty(v.Elem())
	case reflect.Slice, reflect.String:
		return v.Len() == 0
	}
	return false
}

func (n *names) value(v reflect.Value) string {
	switch {
	case v.Kind() == reflect.Pointer:
		return n.value(v.Elem())
	case v.Type() == reflect.TypeFor[[]byte]():
		return n.showBytes(v.Bytes())
	case v.Kind() == reflect.String:
		return n.show(v.String())
	case v.Kind() == reflect.Array:
		return n.showTopicID(v.Interface().([16]byte))
	case v.Kind() == reflect.Struct:
		return "{" + strings.Join(n.fields(v), " ") + "}"
	case v.Kind() == reflect.Slice:
		items := make([]string, 0, v.Len())
		for i := range v.Len() {
			items = append(items, n.value(v.Index(i)))
		}
		slices.Sort(items) // the order of these lists has no meaning
		return "[" + strings.Join(items, " ") + "]"
	}
	return fmt.Sprint(v.Interface())
}

func (n *names) showBytes(b []byte) string {
	if written, ok := n.bytes[string(b)]; ok {
		return written
	}
	if utf8.Valid(b) && !strings.ContainsFunc(string(b), unicode.IsControl) {
		return n.show(string(b))
	}
	// The coordinator of a consumer group encodes the assignments of classic members itself.
	if a := new(kmsg.ConsumerMemberAssignment); a.ReadFrom(b) == nil && bytes.Equal(a.AppendTo(nil), b) {
		return "assignment{" + strings.Join(n.fields(reflect.ValueOf(a).Elem()), " ") + "}"
	}
	return "0x" + hex.EncodeToString(b)
}

func errorName(code int16) string {
	if code == 0 {
		return "NONE"
	}
	if e := kerr.TypedErrorForCode(code); e != nil {
		return e.Message
	}
	return fmt.Sprint("ERROR_", code)
}
