package broker

import (
	"cmp"
	"fmt"
	"math"
	"reflect"
	"time"
)

// A Setting ties a flag of "muster server" to a field of a Config. See [Config.Settings].
type Setting struct {
	// Flag is the flag's name, without dashes in front.
	Flag string
	// Help explains the flag. A word in backquotes is the placeholder of its value.
	Help string
	// Default is the flag's default, and has the type that Set takes. That is int64 for a number,
	// in the unit that the flag names, and otherwise the type of the field.
	Default any
	// DefaultText, if set, describes a default that the daemon works out itself. Call Set for such
	// a flag only if the user has given it.
	DefaultText string
	// Repeated is set for a list of strings whose flag may be given several times.
	Repeated bool

	field    any          // pointer into the Config
	validate func() error // checks the field further, and may normalize it

	kafka            string // the name in DescribeConfigs; empty for none
	noDefaultInKafka bool   // DescribeConfigs shows no default
	long             bool   // Kafka's type is LONG instead of INT
	// unsetInKafka, if not 0, is what DescribeConfigs shows for a zero field, because 0 means something else in Kafka.
	unsetInKafka int64

	// The rest is for numbers. It counts in the flag's unit. A row may write Default as a Duration.
	unit             time.Duration // the flag's unit, if the field is a Duration
	derive           func() int64  // computes the default
	min, max         int64         // the range of the flag and the field; a max of 0 means no limit
	flagMin, flagMax int64         // a narrower range for the flag; 0 means min or max
	zero             zeroRule
}

// A zeroRule says what a zero or an empty value means, in a flag and in a Config alike.
type zeroRule int

const (
	zeroIsValue   zeroRule = iota // it is valid if the range includes it
	zeroIsUnset                   // it is valid, and leaves the choice to the daemon
	zeroIsMin                     // it counts as min
	zeroIsDefault                 // it counts as Default; this is not for numbers
)

// Set stores the value of a flag in the Config. It refuses a number outside the flag's range.
// [Start] checks everything else.
func (s Setting) Set(value any) error {
	if reflect.TypeOf(value) != reflect.TypeOf(s.Default) {
		return fmt.Errorf("--%s: got a %T, want a %T", s.Flag, value, s.Default)
	}
	if !s.isNumber() {
		s.value().Set(reflect.ValueOf(value))
		return nil
	}
	n := value.(int64)
	least, most := s.flagRange()
	switch {
	case n == 0 && s.zero == zeroIsUnset:
	case n < least || n > most:
		return s.rangeError(n, least, most)
	case n == 0 && s.zero == zeroIsMin:
		n = s.min
	}
	s.value().SetInt(n * s.scale())
	return nil
}

// setDefault stores the default. A derived one is written as a number below the range, because it may
// depend on settings that are still to change.
func (s Setting) setDefault() {
	switch {
	case s.derive != nil:
		s.value().SetInt((s.min - 1) * s.scale())
	case s.isNumber():
		s.value().SetInt(s.Default.(int64) * s.scale())
	default:
		s.value().Set(reflect.ValueOf(s.Default))
	}
}

// check works out a derived default, and validates the field.
func (s Setting) check() error {
	v := s.value()
	isEmptyList := v.Kind() == reflect.Slice && v.Len() == 0
	isEmpty := v.IsZero() || isEmptyList
	if s.isNumber() {
		if err := s.checkNumber(); err != nil {
			return err
		}
	} else if isEmpty && s.zero == zeroIsDefault {
		s.setDefault()
	}
	if s.validate == nil {
		return nil
	}
	return s.validate()
}

func (s Setting) checkNumber() error {
	v := s.value()
	switch {
	case v.Int() == 0 && s.zero == zeroIsUnset:
		return nil
	case s.derive != nil && v.Int() == (s.min-1)*s.scale():
		v.SetInt(s.derive() * s.scale())
	}
	if n, most := v.Int()/s.scale(), cmp.Or(s.max, math.MaxInt64); v.Int() < s.min*s.scale() || n > most {
		return s.rangeError(n, cmp.Or(s.flagMin, s.min), most)
	}
	return nil
}

// flagRange returns the bounds of a number's flag.
func (s Setting) flagRange() (least, most int64) {
	if s.zero != zeroIsMin {
		least = cmp.Or(s.flagMin, s.min)
	}
	return least, cmp.Or(s.flagMax, s.max, math.MaxInt64)
}

func (s Setting) rangeError(n, least, most int64) error {
	return fmt.Errorf("--%s %d: want %s", s.Flag, n, s.rangeText(least, most))
}

func (s Setting) rangeText(least, most int64) string {
	text := fmt.Sprintf("%d to %d", least, most)
	if most == math.MaxInt64 {
		text = fmt.Sprintf("%d or more", least)
	}
	if s.zero == zeroIsUnset {
		text += ", or 0 for the default"
	}
	return text
}

func (s Setting) value() reflect.Value { return reflect.ValueOf(s.field).Elem() }

// isNumber reports whether the flag takes a whole number. A Duration without a unit takes "6s".
func (s Setting) isNumber() bool {
	_, duration := s.field.(*time.Duration)
	return s.value().CanInt() && (!duration || s.unit != 0)
}

// scale returns the field's value for a flag of 1.
func (s Setting) scale() int64 { return int64(cmp.Or(s.unit, 1)) }

// inFlagUnits converts a number from the field's unit.
func (s Setting) inFlagUnits(number any) int64 { return reflect.ValueOf(number).Int() / s.scale() }

// currentValue returns the field's value in the type of Default.
func (s Setting) currentValue() any {
	if s.isNumber() {
		return s.inFlagUnits(s.value().Interface())
	}
	return s.value().Interface()
}

// defaultValue returns the default in force, in the type of Default.
func (s Setting) defaultValue() any {
	if s.derive != nil {
		return s.derive()
	}
	return s.Default
}
