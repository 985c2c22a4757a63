package scenario

import (
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
)

// names maps values that differ between runs to stable words, such as $orders and @a.
type names struct {
	suffix string
	fresh  *regexp.Regexp
	tries  map[string]int // how many names were rejected for a word; see findHomes

	members map[string]string // "@a" -> member id
	ids     map[string]string // member id -> "@a"
	topics  map[string][16]byte
	bytes   map[string]string // bytes sent -> how the scenario wrote them
	written map[string]bool   // words of the scenario that went out as they are

	producers map[string]int64 // "%a" -> producer id
	batches   map[string]batch // by how the scenario wrote them
}

func newNames() *names {
	suffix := fmt.Sprintf("-%08x", rand.Uint32())
	return &names{
		suffix: suffix, fresh: regexp.MustCompile(`([\w.]+)-\d+` + suffix), tries: map[string]int{},
		members: map[string]string{}, ids: map[string]string{}, topics: map[string][16]byte{}, bytes: map[string]string{},
		written: map[string]bool{}, producers: map[string]int64{}, batches: map[string]batch{},
	}
}

// own returns the name that stands for a word such as $orders in this run.
func (n *names) own(word string) string {
	return fmt.Sprintf("%s-%d%s", word[1:], n.tries[word], n.suffix)
}

// resolve turns a word of the scenario into what goes over the wire.
func (n *names) resolve(word string) (string, error) {
	if len(word) > 1 && word[0] == '$' {
		return n.own(word), nil
	}
	if !strings.HasPrefix(word, "@") {
		n.written[word] = true
		return word, nil
	}
	id, ok := n.members[word]
	if !ok {
		return "", fmt.Errorf("no member id %s yet", word)
	}
	return id, nil
}

func (n *names) topicID(word string) (id [16]byte, err error) {
	if id, ok := n.topics[word]; ok {
		return id, nil
	}
	digits, err := hex.DecodeString(word)
	if err != nil || len(digits) != len(id) {
		return id, fmt.Errorf("%q is neither a topic nor 32 hexadecimal digits", word)
	}
	return [16]byte(digits), nil
}

// learn names a member id that the broker made up for a client.
func (n *names) learn(client, id string) {
	if _, known := n.ids[id]; known {
		return
	}
	name := "@" + client
	for i := 2; n.members[name] != ""; i++ {
		name = fmt.Sprintf("@%s%d", client, i)
	}
	n.members[name], n.ids[id] = id, name
}

// show turns a text from the wire into a word of the scenario.
func (n *names) show(text string) string {
	if name, ok := n.ids[text]; ok {
		return name
	}
	text = n.fresh.ReplaceAllString(text, "$$$1")
	if text == "" || strings.ContainsAny(text, " []{}=") {
		return "'" + text + "'"
	}
	return text
}

func (n *names) showTopicID(id [16]byte) string {
	for name, known := range n.topics {
		if id == known {
			return name
		}
	}
	return hex.EncodeToString(id[:])
}

// showMember shows a member id. An id that no client has received is shown as @?.
func (n *names) showMember(id string) string {
	if n.ids[id] == "" && id != "" && !n.written[id] {
		return "@?"
	}
	return n.show(id)
}

// topicWord returns what the scenario calls a topic that a message names by name or by id.
func (n *names) topicWord(name string, id [16]byte) string {
	if name != "" {
		return n.show(name)
	}
	return n.showTopicID(id)
}

// learnProducer names a producer id after the first client that got it.
func (n *names) learnProducer(client string, id int64) {
	if n.showProducer(id) != unknownProducer {
		return
	}
	for i, name := 2, "%"+client; ; i, name = i+1, fmt.Sprint("%", client, i) {
		if _, taken := n.producers[name]; !taken {
			n.producers[name] = id
			return
		}
	}
}

const unknownProducer = "%?"

func (n *names) showProducer(id int64) string {
	for name, known := range n.producers {
		if id == known {
			return name
		}
	}
	return unknownProducer
}
