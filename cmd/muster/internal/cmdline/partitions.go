package cmdline

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/registry"
)

// TopicFlag returns one of the two flags that PartitionNames reads.
func TopicFlag() cli.Flag {
	return &cli.StringSliceFlag{Name: "topic", Config: Trimmed(), Usage: "only this `TOPIC[:PARTITION,…]`; may be given more than once"}
}

// PartitionFlag returns the other one. Both take the same names, so that no user must remember which a command wants.
func PartitionFlag() cli.Flag {
	return &cli.StringSliceFlag{Name: "partition", Config: Trimmed(), Usage: "only this `[TOPIC:]PARTITION`; beside one --topic, only these partitions of it"}
}

// Partitions is a topic, or some of its partitions.
type Partitions struct {
	Topic   string
	Numbers []int32 // sorted; empty for the whole topic
}

// Has reports whether p includes a partition.
func (p Partitions) Has(topic string, number int32) bool {
	_, listed := slices.BinarySearch(p.Numbers, number)
	return topic == p.Topic && (listed || len(p.Numbers) == 0)
}

// A PartitionName is a topic or some partitions, as a user has typed them:
//
//	orders         the topic
//	orders:0-2,7   as Muster prints them; orders/0-2,7 is the same
//	orders/1-3     the end of a key, if partition 3 has the home broker 1
//	orders-3       as Kafka prints it, unless a topic has that name
//	3              in the only topic, unless a topic has that name
type PartitionName struct {
	flag, text string
	topic      string // empty if the text has no separator
	list       string
	slash      bool
	within     string // the topic that another flag has named
}

func (n PartitionName) String() string { return n.text }

// Topics tells what a PartitionName can mean. It is asked only about a name that has several readings.
type Topics interface {
	// Homes returns the home broker of each partition of a topic, or nil if there is no such topic.
	Homes(topic string) (map[int32]int32, error)
	// Default returns the topic of a bare number, or says why there is none.
	Default() (string, error)
}

// PartitionNames reads --topic and --partition. Given both, the second narrows the first.
func PartitionNames(c *cli.Command) ([]PartitionName, error) {
	var topics, partitions []PartitionName
	for flag, names := range map[string]*[]PartitionName{"topic": &topics, "partition": &partitions} {
		for _, text := range c.StringSlice(flag) {
			more, err := ParsePartitions("--"+flag, text)
			if err != nil {
				return nil, err
			}
			*names = append(*names, more...)
		}
	}
	if len(topics) == 0 || len(partitions) == 0 {
		return append(topics, partitions...), nil
	}
	if len(topics) > 1 || topics[0].topic != "" {
		return nil, WrongUse("--partition goes with at most one --topic, which names no partition; write TOPIC:PARTITION for each")
	}
	for i := range partitions {
		partitions[i].within = topics[0].text
	}
	return partitions, nil
}

var (
	numberList  = regexp.MustCompile(`^\d+(-\d+)?(,\d+(-\d+)?)*$`)
	afterComma  = regexp.MustCompile(`\s*,\s*`)
	beforeTopic = regexp.MustCompile(`(\d),([\w.-]+[:/])`)
	kafkaName   = regexp.MustCompile(`^(.+)-(\d+)$`)
)

// ParsePartitions reads one value of a flag. It has several names if it is a cell of a table, such as "orders:3 audit:0" or "orders:3,audit:0".
func ParsePartitions(flag, text string) (names []PartitionName, _ error) {
	malformed := WrongUse("%s %.200q: want TOPIC or TOPIC:PARTITION,…, such as orders:3 or orders:0-2,7", flag, text)
	joined := afterComma.ReplaceAllString(strings.ReplaceAll(text, "–", "-"), ",")
	words := strings.Fields(beforeTopic.ReplaceAllString(joined, "$1 $2"))
	if len(words) == 0 {
		return nil, malformed
	}
	for _, word := range words {
		n := PartitionName{flag: flag, text: word}
		i := strings.IndexAny(word, ":/")
		if i >= 0 {
			n.topic, n.list, n.slash = word[:i], word[i+1:], word[i] == '/'
		} else if numberList.MatchString(word) {
			n.list = word
		}
		looseWord := i < 0 && len(words) > 1 // "orders 3" must not select the whole topic
		badList := i >= 0 && !numberList.MatchString(n.list)
		if looseWord || badList {
			return nil, malformed
		}
		if err := n.check(i >= 0); err != nil {
			return nil, err
		}
		names = append(names, n)
	}
	return names, nil
}

// check finds the mistakes that need no look at the topics.
func (n PartitionName) check(separated bool) error {
	topic := n.topic
	if !separated {
		if n.list != "" {
			return nil
		}
		topic = n.text
	}
	if err := registry.ValidateTopicName(topic); err != nil {
		return WrongUse("%s: %w", n.flag, err)
	}
	_, _, isPair := n.pair()
	if mayBeKey := isPair && n.slash; !separated || mayBeKey {
		return nil
	}
	_, err := n.numbers()
	return err
}

// MayBePartition reports whether the name can mean a partition, and not only a topic.
func (n PartitionName) MayBePartition() bool { return n.list != "" || kafkaName.MatchString(n.text) }

// Topic returns the topic of TOPIC:… or TOPIC/…, and "" for the other forms, which need a look at the topics.
func (n PartitionName) Topic() string { return n.topic }

// MayMeanTopic reports whether --topic has a name that was resolved to the partitions p only because no topic has that name.
func (n PartitionName) MayMeanTopic(p Partitions) bool {
	return n.flag == "--topic" && n.topic == "" && len(p.Numbers) > 0
}

// pair returns the two numbers of a list such as "1-3", which is a range or the name of a key.
func (n PartitionName) pair() (first, second int32, ok bool) {
	a, b, _ := strings.Cut(n.list, "-")
	x, errA := strconv.ParseInt(a, 10, 32)
	y, errB := strconv.ParseInt(b, 10, 32)
	return int32(x), int32(y), errA == nil && errB == nil
}

func (n PartitionName) numbers() (numbers []int32, _ error) {
	for item := range strings.SplitSeq(n.list, ",") {
		a, b, isRange := strings.Cut(item, "-")
		if !isRange {
			b = a
		}
		first, errA := strconv.ParseInt(a, 10, 32)
		last, errB := strconv.ParseInt(b, 10, 32)
		switch {
		case errA != nil || errB != nil || last >= registry.MaxPartitions:
			return nil, WrongUse("%s %.200s: want partitions from 0 to %d", n.flag, n.text, registry.MaxPartitions-1)
		case first > last:
			return nil, WrongUse("%s %.200s: the range %s runs backwards", n.flag, n.text, item)
		case len(numbers)+int(last-first) >= registry.MaxPartitions:
			return nil, WrongUse("%s %.200s: want at most %d partitions", n.flag, n.text, registry.MaxPartitions)
		}
		for number := first; number <= last; number++ {
			numbers = append(numbers, int32(number))
		}
	}
	slices.Sort(numbers)
	return slices.Compact(numbers), nil
}

// Resolve says what the name means. It does not check that the partitions exist.
func (n PartitionName) Resolve(known Topics) (Partitions, error) {
	if n.within == "" {
		return n.resolve(known, false)
	}
	p, err := n.resolve(OnlyTopic(n.within, known), false)
	if err == nil && (p.Topic != n.within || len(p.Numbers) == 0) {
		err = WrongUse("%s %s is no partition of --topic %s", n.flag, n.text, n.within)
	}
	return p, err
}

// ResolveOne is Resolve for a command that takes a single partition, so that 1-3 can only be a key.
func (n PartitionName) ResolveOne(known Topics) (Partitions, error) { return n.resolve(known, true) }

func (n PartitionName) resolve(known Topics, one bool) (p Partitions, err error) {
	bare := n.topic == ""
	if bare {
		var whole bool
		if n, whole, err = n.findTopic(known); whole || err != nil {
			return Partitions{Topic: n.text}, err
		}
	}
	if home, number, isPair := n.pair(); isPair && (bare || n.slash) {
		homes, err := known.Homes(n.topic)
		if err != nil {
			return p, err
		}
		if at, exists := homes[number]; exists && at == home {
			if bare && !one && home < number {
				return p, WrongUse("%s %s is ambiguous: write %s:%d for the partition with that key, or %[3]s:%[2]s for the range", n.flag, n.text, n.topic, number)
			}
			return Partitions{n.topic, []int32{number}}, nil
		}
	}
	numbers, err := n.numbers()
	return Partitions{n.topic, numbers}, err
}

// findTopic completes a name without a separator. whole means that it is the name of a topic, which need not exist.
func (n PartitionName) findTopic(known Topics) (_ PartitionName, whole bool, err error) {
	kafka := kafkaName.FindStringSubmatch(n.text)
	if n.list == "" && kafka == nil {
		return n, true, nil
	}
	if registry.ValidateTopicName(n.text) == nil {
		if homes, err := known.Homes(n.text); homes != nil || err != nil {
			return n, true, err
		}
	}
	if n.list != "" {
		if n.topic, err = known.Default(); err != nil {
			err = fmt.Errorf("%s %s needs its topic, as in TOPIC:%[2]s: %w", n.flag, n.text, err)
		}
		return n, false, err
	}
	homes, err := known.Homes(kafka[1])
	n.topic, n.list = kafka[1], kafka[2]
	return n, homes == nil, err
}

// ResolveAll resolves each of the names.
func ResolveAll(names []PartitionName, known Topics) ([]Partitions, error) {
	list := make([]Partitions, len(names))
	for i, n := range names {
		var err error
		if list[i], err = n.Resolve(known); err != nil {
			return nil, err
		}
	}
	return list, nil
}

// ResolveTopic is for a valid topic name in a place that takes no bare number. It returns the partition that Kafka
// prints so, or else the whole topic.
func ResolveTopic(topic string, known Topics) (Partitions, error) {
	return PartitionName{flag: "topic", text: topic}.Resolve(known)
}

// ByTopic returns the sorted numbers of each topic, none for a whole topic, and nil for an empty list.
func ByTopic(list []Partitions) map[string][]int32 {
	if len(list) == 0 {
		return nil
	}
	only, whole := map[string][]int32{}, map[string]bool{}
	for _, p := range list {
		whole[p.Topic] = whole[p.Topic] || len(p.Numbers) == 0
		only[p.Topic] = append(only[p.Topic], p.Numbers...)
	}
	for topic := range only {
		if whole[topic] {
			only[topic] = nil
		}
		slices.Sort(only[topic])
	}
	return only
}

// ParseOnePartition reads the name of a single partition of a known topic. It needs no look at that topic, and so
// takes orders/1-3 for a key without checking its home.
func ParseOnePartition(topic, text string) (number int32, ok bool) {
	names, err := ParsePartitions("--partition", text)
	if err != nil || len(names) != 1 {
		return 0, false
	}
	if _, number, isPair := names[0].pair(); isPair && names[0].slash {
		return number, names[0].topic == topic && number < registry.MaxPartitions
	}
	p, err := names[0].ResolveOne(OnlyTopic(topic, nil))
	if err != nil || p.Topic != topic || len(p.Numbers) != 1 {
		return 0, false
	}
	return p.Numbers[0], true
}

// OnlyTopic hides all topics but one, which is also that of a bare number. If known is nil, the topic exists, and its
// partitions are unknown.
func OnlyTopic(name string, known Topics) Topics { return onlyTopic{name, known} }

type onlyTopic struct {
	name  string
	known Topics
}

func (t onlyTopic) Default() (string, error) { return t.name, nil }

func (t onlyTopic) Homes(topic string) (map[int32]int32, error) {
	switch {
	case topic != t.name:
		return nil, nil
	case t.known == nil:
		return map[int32]int32{}, nil
	}
	return t.known.Homes(topic)
}
