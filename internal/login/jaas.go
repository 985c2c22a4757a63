package login

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// The parts of a JAAS line, as Java's StreamTokenizer finds them.
const (
	jaasGap    = `(?:[\s\p{Z}]|/\*(?s:.*?)\*/|//.*)`
	jaasWord   = `[\pL\pN_$.-]+`
	jaasQuoted = `"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'`
)

var (
	jaasHead   = regexp.MustCompile(`^` + jaasGap + `*(` + jaasWord + `)` + jaasGap + `+(?i:required|requisite|sufficient|optional)`)
	jaasOption = regexp.MustCompile(`^` + jaasGap + `*(` + jaasWord + `)` + jaasGap + `*=` + jaasGap + `*(` + jaasQuoted + `|` + jaasWord + `)`)
	jaasEnd    = regexp.MustCompile(`^` + jaasGap + `*;`)
	jaasBlank  = regexp.MustCompile(`^(?:` + jaasGap + `|;)*$`)
	jaasEscape = regexp.MustCompile(`\\([0-3][0-7]{2}|[0-7]{1,2}|.)`)
)

// parseJAAS reads `CLASS required NAME="VALUE" …;`. An empty line has no class. Errors quote nothing
// of the line, because a stray quote makes a part of a password look like a name.
func parseJAAS(line string) (class string, options map[string]string, err error) {
	if line == "" {
		return "", nil, nil
	}
	head := jaasHead.FindStringSubmatch(line)
	if head == nil {
		return "", nil, errors.New(`want a class, the word required, options such as username="NAME", and a semicolon, without quotes around it all`)
	}
	options = map[string]string{}
	rest := line[len(head[0]):]
	for count := 1; !jaasEnd.MatchString(rest); count++ {
		option := jaasOption.FindStringSubmatch(rest)
		switch {
		case jaasBlank.MatchString(rest):
			return "", nil, errors.New("it does not end with a semicolon; if it has several lines, each but the last must end with a backslash")
		case option == nil:
			return "", nil, fmt.Errorf(`option %d is not NAME="VALUE", or the one before it ends too soon; use straight quotes, and write \\" for a quote in a value`, count)
		}
		options[option[1]] = unquoteJAAS(option[2])
		rest = rest[len(option[0]):]
	}
	if !jaasBlank.MatchString(rest) {
		return "", nil, errors.New("text follows the semicolon; want one login module")
	}
	return head[1], options, nil
}

func unquoteJAAS(value string) string {
	if value[0] != '"' && value[0] != '\'' {
		return value
	}
	return jaasEscape.ReplaceAllStringFunc(value[1:len(value)-1], func(escape string) string {
		if code, err := strconv.ParseUint(escape[1:], 8, 8); err == nil {
			return string(rune(code))
		}
		if i := strings.Index("abfnrtv", escape[1:]); i >= 0 {
			return "\a\b\f\n\r\t\v"[i : i+1]
		}
		return escape[1:]
	})
}
