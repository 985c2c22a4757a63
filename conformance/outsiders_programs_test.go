package conformance

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/IBM/sarama"
)

var allCodecs = []string{"none", "gzip", "snappy", "lz4", "zstd"}

// outsiders are the clients, with what each cannot say or see. Those that fetch by versions before
// 10 do not know zstd, and get such batches uncompressed.
var outsiders = []*outsider{
	{client: "franz-go", version: "1.22.6", short: true, codecs: allCodecs, write: writeFranz, read: readFranz},
	{client: "sarama", version: "max", short: true, codecs: allCodecs, write: writeSarama(sarama.MaxVersion), read: readSarama(sarama.MaxVersion)},
	{client: "kafka-go", version: "0.4.51", short: true, codecs: allCodecs, write: writeKafkaGo, read: readKafkaGo, reads: emptyIsNull},
	{client: "confluent-kafka-go", version: "2.16.1", codecs: allCodecs, write: program(confluent).write, read: program(confluent).read},
	{client: "kcat", version: "1.7.1", short: true, codecs: allCodecs, write: writeKcat, silent: true, writes: kcatWrites, read: readKcat},
	{client: "kafka-python", version: "2.0.2", codecs: allCodecs, write: program(python).write, writes: pythonWrites, read: program(python).read},
	{client: "node-rdkafka", version: "3.6.1", codecs: allCodecs, write: nodeClient("rdkafka").write, writes: rdkafkaJSWrites, read: nodeClient("rdkafka").read, reads: rdkafkaJSReads},
	{client: "kafkajs", version: "2.2.4", codecs: allCodecs[:3], write: nodeClient("kafkajs").write, writes: kafkaJSWrites, read: nodeClient("kafkajs").read, reads: headersByName,
		refuses: map[string]string{"lz4": "LZ4 compression not implemented", "zstd": "ZSTD compression not implemented"}},
	{client: "Java", version: "1.1.1", codecs: allCodecs[:4], write: javaClient("1.1.1").write, read: javaClient("1.1.1").read},
	{client: "Java", version: "2.8.2", codecs: allCodecs, write: javaClient("2.8.2").write, read: javaClient("2.8.2").read},
	{client: "Java", version: "4.4.0", short: true, codecs: allCodecs, write: javaClient("4.4.0").write, read: javaClient("4.4.0").read},
	{client: "sarama", version: "0.8.2.0", short: true, codecs: allCodecs[:3], write: writeSarama(sarama.V0_8_2_0), writes: formatZero, read: readSarama(sarama.V0_8_2_0), reads: formatZero},
	{client: "Scala", version: "0.8.2.2", codecs: allCodecs[:4], write: program(scala082).write, silent: true, writes: formatZero, read: program(scala082).read, reads: noTime},
	{client: "Java", version: "0.8.2.2", codecs: allCodecs[:4], write: javaClient("0.8.2.2").write, writes: formatZero},
	{client: "Java", version: "0.9.0.1", codecs: allCodecs[:4], write: javaClient("0.9.0.1").write, writes: formatZero, read: javaClient("0.9.0.1").read, reads: noTime},
	{client: "Java", version: "0.10.2.2", codecs: allCodecs[:4], write: javaClient("0.10.2.2").write, writes: noHeaders, read: javaClient("0.10.2.2").read, reads: noHeaders},
}

func noHeaders(r *outRecord) { r.headers = nil }

func formatZero(r *outRecord) { r.headers, r.timestamp = nil, noStamp }

// noTime is formatZero for a client that has no word for the timestamp.
func noTime(r *outRecord) { r.headers, r.timestamp = nil, noClock }

func nullIfEmpty(b *[]byte) {
	if len(*b) == 0 {
		*b = nil
	}
}

func emptyIsNull(r *outRecord) {
	nullIfEmpty(&r.key)
	nullIfEmpty(&r.value)
	r.headers = slices.Clone(r.headers)
	for i := range r.headers {
		nullIfEmpty(&r.headers[i].value)
	}
}

// withoutNulls leaves out the headers whose value is null.
func withoutNulls(r *outRecord) {
	var left []outHeader
	for _, h := range r.headers {
		if h.value != nil {
			left = append(left, h)
		}
	}
	r.headers = left
}

// kafka-python refuses a record without key and value, so that its program gives it an empty
// value, and headers with null.
func pythonWrites(r *outRecord) {
	withoutNulls(r)
	if r.key == nil && r.value == nil {
		r.value = []byte{}
	}
}

// kafkajs fails with a header that is null, and keeps those of one name together.
func kafkaJSWrites(r *outRecord) {
	withoutNulls(r)
	headersByName(r)
}

func headersByName(r *outRecord) {
	if len(r.headers) == 3 && r.headers[0].name == r.headers[2].name {
		r.headers = []outHeader{r.headers[0], r.headers[2], r.headers[1]}
	}
}

// node-rdkafka makes strings of headers.
func rdkafkaJSWrites(r *outRecord) {
	r.headers = slices.Clone(r.headers)
	for i, h := range r.headers {
		r.headers[i].value = []byte(string([]rune(string(h.value)))) // a byte that is no UTF-8 becomes U+FFFD
		if h.value == nil {
			r.headers[i].value = []byte("null")
		}
	}
}

func rdkafkaJSReads(r *outRecord) {
	r.headers = slices.Clone(r.headers)
	for i := range r.headers {
		if r.headers[i].value == nil {
			r.headers[i].value = []byte{}
		}
	}
}

// program is a client in a program that writes and reads by lines: its command, but for the
// address in the end, after bringing here what it needs.
type program func(o *outside, verb string) (argv []string)

func (p program) write(o *outside, records []outRecord) []string {
	var in strings.Builder
	for _, r := range records {
		in.WriteString(r.order() + "\n")
	}
	return o.lines(in.String(), p(o, "write")...)
}

func (p program) read(o *outside, spans []outSpan) []string {
	var in strings.Builder
	for _, s := range spans {
		in.WriteString(s.String() + "\n")
	}
	return o.lines(in.String(), p(o, "read")...)
}

// lines runs a program to its end.
func (o *outside) lines(in string, argv ...string) []string {
	o.t.Helper()
	p := o.start("client", strings.NewReader(in), nil, append(argv, o.kafka)...)
	p.exits(0, javaPatience)
	out, err := os.ReadFile(p.stdout)
	if err != nil {
		o.t.Fatal(err)
	}
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
}

// source returns the path of something in peers/.
func (o *outside) source(name ...string) string {
	o.t.Helper()
	path, err := filepath.Abs(filepath.Join(append([]string{"peers"}, name...)...))
	if err != nil {
		o.t.Fatal(err)
	}
	return path
}

// javaClient is the producer and the consumer of a version of kafka-clients.
func javaClient(version string) program {
	return func(o *outside, verb string) []string {
		p := newPeer(o.sandbox, "java", "-Dkafka="+version)
		sources := []string{o.source("java", "Line.java"), o.source("java", "Write.java")}
		if version != "0.8.2.2" { // whose consumer is not more than a plan
			sources = append(sources, o.source("java", "Read.java"))
		}
		p.compile(sources...)
		p.options = []string{"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"}
		return p.java(map[string]string{"write": "Write", "read": "Read"}[verb])
	}
}

func scala082(o *outside, verb string) []string {
	p := newPeer(o.sandbox, "kafka-0.8.2")
	p.compile(o.source("java", "Line.java"), o.source("java", "Scala082.java"))
	return p.java("Scala082", verb)
}

// debianPython is the one for which Debian's python3-kafka is installed.
const debianPython = "/usr/bin/python3"

func python(o *outside, verb string) []string {
	need(o.t, debianPython)
	if out, err := exec.CommandContext(o.t.Context(), debianPython, "-c", "import kafka, lz4.frame, snappy, zstandard").CombinedOutput(); err != nil {
		missing(o.t, fmt.Sprintf("apt-get install python3-kafka python3-lz4 python3-snappy python3-zstandard: %s", out))
	}
	return []string{debianPython, o.source("python", "records.py"), verb}
}

func confluent(o *outside, verb string) []string {
	dir := o.source("confluent")
	built := cached(o.t, "confluent", []string{filepath.Join(dir, "main.go"), filepath.Join(dir, "go.mod"), runtime.Version()}, func(part string) {
		download(o.t, part, "go", "build", "-C", dir, "-o", part)
	})
	return []string{filepath.Join(built, "confluent"), verb}
}

// nodeClient is a client for Node.js. The packages are built from their source, which takes minutes.
func nodeClient(name string) program {
	return func(o *outside, verb string) []string {
		need(o.t, "node", "npm", "make", "g++")
		manifest, lock := o.source("node", "package.json"), o.source("node", "package-lock.json")
		dir := cached(o.t, "node", []string{manifest, lock}, func(part string) {
			o.installNode(part, manifest, lock)
			o.buildNode(part)
		})
		return []string{"env", "NODE_PATH=" + filepath.Join(dir, "node_modules"), "node", o.source("node", name+".js"), verb}
	}
}

// installNode installs the packages of a manifest into a directory.
func (o *outside) installNode(part, manifest, lock string) {
	o.t.Helper()
	for _, file := range []string{manifest, lock} {
		text, err := os.ReadFile(file)
		if err == nil {
			err = os.WriteFile(filepath.Join(part, filepath.Base(file)), text, 0o644)
		}
		if err != nil {
			o.t.Fatal(err)
		}
	}
	download(o.t, part, "npm", "ci", "--omit=dev", "--ignore-scripts", "--no-audit", "--no-fund")
}

// parallelMake has librdkafka compiled on all processors. That does not do for all of
// node-rdkafka, whose makefile does not say that the one comes before the other.
const parallelMake = `#!/bin/sh
[ "$2" = librdkafka ] && set -- -j "$(nproc)" "$@"
exec '%s' "$@"
`

// buildNode compiles node-rdkafka with its librdkafka, and keeps what is used of it.
func (o *outside) buildNode(dir string) {
	o.t.Helper()
	tools := o.t.TempDir()
	realMake, err := exec.LookPath("make")
	if err == nil {
		err = os.WriteFile(filepath.Join(tools, "make"), fmt.Appendf(nil, parallelMake, realMake), 0o755)
	}
	if err != nil {
		o.t.Fatal(err)
	}
	cmd := exec.CommandContext(o.t.Context(), "npm", "rebuild")
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "PATH="+tools+string(os.PathListSeparator)+os.Getenv("PATH"))
	if node, err := exec.LookPath("node"); err == nil {
		prefix := filepath.Dir(filepath.Dir(node))
		if _, err := os.Stat(filepath.Join(prefix, "include", "node", "node.h")); err == nil {
			cmd.Env = append(cmd.Env, "npm_config_nodedir="+prefix) // else its headers are downloaded
		}
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		o.t.Fatalf("npm rebuild: %v\n%s", err, out[max(0, len(out)-4000):])
	}
	for _, rest := range []string{"deps", "build/Release/obj.target"} {
		if err := os.RemoveAll(filepath.Join(dir, "node_modules", "node-rdkafka", rest)); err != nil {
			o.t.Fatal(err)
		}
	}
}
