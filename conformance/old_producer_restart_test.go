package conformance

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

// Both producers of Kafka 0.8.2.2 lose no record in a rolling restart, with the settings that
// the guide to upgrades gives them.
func TestOldProducersInARollingRestart(t *testing.T) {
	soakOnly(t, "restarts three daemons under two JVMs")
	need(t, "kcat")
	page := must(t, func() ([]byte, error) { return os.ReadFile("../docs/operate.md") })
	setting := func(name string) string {
		found := regexp.MustCompile("`" + regexp.QuoteMeta(name) + `=(-?\d+)`).FindSubmatch(page)
		if found == nil {
			t.Fatalf("the page gives no %s", name)
		}
		return string(found[1])
	}
	b := newSandbox(t)
	c, jars := newThree(b), newKafka082(b)
	c.startAll()
	feeders := map[string]*feeder{}
	for topic, more := range map[string][]string{"scala": nil, "java": {"--new-producer"}} {
		c.tool("topics", "create", topic, "--partitions", "6")
		lines := make([]line, 100_000)
		for i := range lines {
			lines[i] = line{key: fmt.Sprint(i), value: fmt.Sprint(i)}
		}
		feeders[topic] = c.startProducer(topic, lines, jars.java("kafka.tools.ConsoleProducer", append(more,
			"--broker-list", c.kafka, "--topic", topic, "--timeout", "100", "--property", "parse.key=true", "--property", "key.separator="+keyDelimiter,
			"--request-required-acks", setting("request.required.acks"), "--message-send-max-retries", setting("message.send.max.retries"),
			"--retry-backoff-ms", setting("retry.backoff.ms"))...)...)
		feeders[topic].rest(200)
	}
	flowing := func() {
		for topic := range feeders {
			c.run("kcat", "-C", "-m", "60", "-b", c.kafka, "-t", topic, "-q", "-o", "end", "-c", "200")
		}
	}
	for _, n := range c.nodes {
		flowing()
		n.terminate()
		c.restart(n)
	}
	flowing()
	for topic, f := range feeders {
		sent := f.end(patience)
		stored := map[string]bool{}
		for key := range strings.FieldsSeq(string(c.run("kcat", "-C", "-m", "60", "-b", c.kafka, "-t", topic, "-e", "-q", "-f", `%k\n`))) {
			stored[key] = true
		}
		t.Logf("%s: %d of %d records are stored", topic, len(stored), len(sent))
		if len(stored) != len(sent) {
			t.Errorf("%s has lost records", topic)
		}
	}
}
