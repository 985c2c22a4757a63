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

// varying marks fields that differ between runs. A transcript only says that they are set.
var varying = map[string]bool{"Host": true, "Port": true, "Timestamp": true, "StartTimestamp": true, "LastTimestamp": true}

// shown marks numbers that are written even if they are zero, since zero means something there.
var shown = map[string]bool{"Partition": true, "Offset": true, "StartOffset": true}

// positions marks the numbers of producers and logs. They are written unless they are -1, but not beside an error, where
// no client reads them.
var positions = map[string]bool{
	"ProducerID": true, "ProducerEpoch": true, "LastSequence": true, "StartTimestamp": true, "CurrentTxnStartOffset": true,
	"BaseOffset": true, "FirstOffset": true, "HighWatermark": true, "LastStableOffset": true, "LowWatermark": true,
}

// render writes a message in the notation of scenarios: an error by name, then whatever is not the protocol's default.
func (n *names) render(message any) string {
	switch m := message.(type) {
	case *kmsg.ListGroupsResponse:
		m.Groups = slices.DeleteFunc(m.Groups, func(g kmsg.ListGroupsResponseGroup) bool {
			return !strings.HasSuffix(g.Group, n.suffix) // other scenarios' groups, and those of earlier runs
		})
	case *kmsg.ListTransactionsResponse:
		m.TransactionStates = slices.DeleteFunc(m.TransactionStates, func(t kmsg.ListTransactionsResponseTransactionState) bool {
			return !strings.HasSuffix(t.TransactionalID, n.suffix)
		})
	case *kmsg.FetchResponse:
		for _, t := range m.Topics {
			for i := range t.Partitions {
				dropLaterAborts(&t.Partitions[i])
			}
		}
	}
	return strings.Join(n.fields(reflect.ValueOf(message).Elem()), " ")
}

// dropLaterAborts leaves out aborted transactions that begin after the last batch. Kafka lists some, to no effect.
func dropLaterAborts(p *kmsg.FetchResponseTopicPartition) {
	end := int64(0)
	for _, b := range wholeBatches(p.RecordBatches) {
		end = b.FirstOffset + int64(b.LastOffsetDelta) + 1
	}
	p.AbortedTransactions = slices.DeleteFunc(p.AbortedTransactions, func(a kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
		return a.FirstOffset >= end
	})
}

func (n *names) fields(v reflect.Value) []string {
	var out []string
	failed := false
	if code := v.FieldByName("ErrorCode"); code.IsValid() {
		out, failed = append(out, errorName(int16(code.Int()))), code.Int() != 0
	}
	defaults := newDefault(v.Type())
	for i := range v.NumField() {
		name, field := v.Type().Field(i).Name, v.Field(i)
		switch name {
		case "Version", "ErrorCode", "ErrorMessage", "NodeID", "ThrottleMillis", "UnknownTags", "ErrorRecords", "CoordinatorEpoch", "LogAppendTime":
			continue
		}
		same := reflect.DeepEqual(field.Interface(), defaults.Field(i).Interface())
		switch {
		case positions[name]:
			same = failed || field.Int() == -1
		case v.Type() == reflect.TypeFor[kmsg.ShareAcknowledgeResponseTopicPartition]() && name == "CurrentLeader":
			same = true // a broker's id
		case name == "AcquisitionLockTimeoutMillis":
			same = same || failed
		case name == "LogStartOffset":
			same = failed || field.Int() <= 0
		}
		if same && !shown[name] || isEmpty(field) {
			continue
		}
		text := n.value(field)
		switch name {
		case "ProducerID":
			text = n.showProducer(field.Int())
		case "Records", "RecordBatches":
			text = n.showBatches(field.Bytes())
		}
		if varying[name] && text != "-1" {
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
	case v.Type() == reflect.TypeFor[kmsg.ShareFetchResponseTopicPartition]():
		return showDelivery(v.Interface().(kmsg.ShareFetchResponseTopicPartition))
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
