package output

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// jsonToYAML converts one JSON value. Unlike the YAML libraries it keeps the order of
// fields, and escapes everything that a terminal would not show.
func jsonToYAML(data []byte) (string, error) {
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.UseNumber()
	text, _, err := yamlValue(dec)
	return text + "\n", err
}

// yamlValue converts the next value. block is true for a list or map with members.
func yamlValue(dec *json.Decoder) (text string, block bool, err error) {
	open, err := dec.Token()
	if _, ok := open.(json.Delim); !ok {
		return yamlScalar(open), false, err
	}
	var members []string
	for dec.More() {
		head, gap := "-", " "
		if open == json.Delim('{') {
			key, err := dec.Token()
			if err != nil {
				return "", false, err
			}
			head = yamlScalar(key) + ":"
		}
		value, nested, err := yamlValue(dec)
		if err != nil {
			return "", false, err
		}
		if nested && head != "-" {
			gap = "\n"
		}
		members = append(members, head+strings.ReplaceAll(gap+value, "\n", "\n  "))
	}
	end, err := dec.Token()
	if members == nil {
		return fmt.Sprintf("%v%v", open, end), false, err
	}
	return strings.Join(members, "\n"), true, err
}

var (
	yamlPlain    = regexp.MustCompile(`^[A-Za-z/][\w./-]*$`)
	yamlReserved = regexp.MustCompile(`^(?i:y|n|yes|no|on|off|true|false|null)$`)
)

func yamlScalar(v json.Token) string {
	if s, ok := v.(string); ok && (!yamlPlain.MatchString(s) || yamlReserved.MatchString(s)) {
		return strconv.Quote(s) // YAML has all of Go's escapes
	}
	if v == nil {
		return "null"
	}
	return fmt.Sprint(v)
}
