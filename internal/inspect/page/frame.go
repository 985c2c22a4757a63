package page

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// A frame is one event of a stream. It always has the times and counts, and of the lists
// only what has changed since the frame before. static/types.js mirrors it and the rows.
type frame struct {
	Now     int64                 `json:"now"` // all times are Unix milliseconds, and 0 is unknown
	At      int64                 `json:"at"`  // when the facts were read
	Problem text                  `json:"problem,omitempty"`
	Broker  int32                 `json:"broker"`
	Cluster text                  `json:"cluster,omitempty"`
	Groups  int                   `json:"groups"`
	Needy   int                   `json:"needy"`
	Waiting int                   `json:"waiting"`
	Omitted int                   `json:"omitted"`
	Cutover bool                  `json:"cutover,omitempty"`
	Causes  []causeRow            `json:"causes,omitempty"`
	Unknown []text                `json:"unknown,omitempty"`
	Risk    *riskRow              `json:"risk,omitempty"`
	Lists   map[string]listChange `json:"lists,omitempty"`

	sent     map[string]*sentList
	status   groups.Status
	noQuorum bool
}

// listChange has the new and the changed rows of a list, by key. It has Order if the keys or
// their order have changed. Rows that are not in Order are gone.
type listChange struct {
	Rows  map[string]json.RawMessage `json:"rows"`
	Order []string                   `json:"order,omitzero"`
}

// sentList is the browser's copy of a list.
type sentList struct {
	rows  map[string]json.RawMessage
	order []string
}

// A row is an element of a list. Its key must be valid UTF-8, and unique in the list.
// A nil value means that the row has not changed.
type row struct {
	key   string
	value any
}

func newFrame(o *groups.Observation, broker int32, sent map[string]*sentList) *frame {
	return &frame{Now: time.Now().UnixMilli(), At: millis(&o.At), Problem: errorText(o.Err), Broker: broker,
		Groups: len(o.Groups) + o.Omitted, Omitted: o.Omitted, Cutover: o.Cutover, Lists: map[string]listChange{}, sent: sent}
}

// list adds the difference between rows and the browser's copy.
func (f *frame) list(name string, rows []row) {
	old, known := f.sent[name]
	if !known {
		old = &sentList{}
	}
	next := &sentList{rows: make(map[string]json.RawMessage, len(rows)), order: make([]string, 0, len(rows))}
	change := listChange{Rows: map[string]json.RawMessage{}}
	for _, r := range rows {
		data := old.rows[r.key]
		if r.value != nil {
			data, _ = json.Marshal(r.value) // rows hold only text and integers
		}
		if !bytes.Equal(data, old.rows[r.key]) {
			change.Rows[r.key] = data
		}
		next.rows[r.key], next.order = data, append(next.order, r.key)
	}
	if !known || !slices.Equal(next.order, old.order) {
		change.Order = next.order
	}
	f.sent[name] = next
	if len(change.Rows) > 0 || change.Order != nil {
		f.Lists[name] = change
	}
}

// single is list for a list of one row, or of none if value is nil.
func single[T any](f *frame, name string, value *T) {
	if value == nil {
		f.list(name, nil)
	} else {
		f.list(name, []row{{"", value}})
	}
}

// name is a name that a client has chosen. It is shown as the command line shows it.
type name string

func (n name) MarshalText() ([]byte, error) { return []byte(safetext.Name(string(n))), nil }

// text is a sentence that may contain names.
type text string

func (t text) MarshalText() ([]byte, error) {
	s := string(t)
	// These errors go on to quote the value, which could be anything.
	if before, _, ok := strings.Cut(s, registry.ErrRecord.Error()+": "); ok {
		s = before + registry.ErrRecord.Error()
	}
	return []byte(safetext.Escape(s)), nil
}

func errorText(err error) text {
	if err == nil {
		return ""
	}
	return text(err.Error())
}

func texts(list []string) []text {
	out := make([]text, len(list))
	for i, s := range list {
		out[i] = text(s)
	}
	return out
}

func millis(t *time.Time) int64 {
	if t == nil || t.IsZero() {
		return 0
	}
	return t.UnixMilli()
}

func orZero[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}
