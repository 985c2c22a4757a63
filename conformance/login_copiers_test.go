package conformance

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
	xdg "github.com/xdg-go/scram"
)

// A copier reads a topic of one partition as a member of a group, writes each value to another
// topic, and commits. The arguments of those in peers/members are
//
//	GROUP FROM TO COUNT SETTING=VALUE...
//
// with the settings of Java, or else of librdkafka. It ends after COUNT records, or with status 1
// and its client's error on stderr.
type copier struct {
	name    string
	short   bool // it takes part in the short run
	renews  bool // it authenticates again on an open connection
	says    refusalTexts
	command func(*outside, copyJob) []string
}

// refusalTexts are how a client reports a wrong password, and a missing right to a topic or group.
type refusalTexts struct{ password, topic, group string }

var (
	javaSays   = refusalTexts{"SaslAuthenticationException", "TopicAuthorizationException", "GroupAuthorizationException"}
	rdSays     = refusalTexts{"SASL authentication error", "Topic authorization failed", "Group authorization failed"}
	saramaSays = refusalTexts{"SASL Authentication failed", "not authorized to access this topic", "not authorized to access this group"}

	javaCopier = copier{"Java", false, true, javaSays, copyWithJava("classic")}
	kcatCopier = copier{"kcat", true, false, rdSays, copyWithKcat}
	copiers    = []copier{
		javaCopier,
		{"Java-consumer", true, true, javaSays, copyWithJava("consumer")},
		kcatCopier,
		{"confluent-kafka", true, true, rdSays, copyWithConfluent},
		{"franz-go", true, true, refusalTexts{"SASL_AUTHENTICATION_FAILED", "TOPIC_AUTHORIZATION_FAILED", "GROUP_AUTHORIZATION_FAILED"}, copyWithGo("franz-go")},
		{"sarama", false, true, saramaSays, copyWithGo("sarama")},
		// After version 0 of the handshake a broker can only close the connection.
		{"sarama-v0", false, false, refusalTexts{"EOF", saramaSays.topic, saramaSays.group}, copyWithGo("sarama-v0")},
		{"kafkajs", false, true, refusalTexts{"KafkaJSSASLAuthenticationError", rdSays.topic, rdSays.group}, copyWithKafkaJS},
	}
)

// A login is how a client reaches a TLS listener: with a password, or else with a certificate.
type login struct {
	Address, Authority        string
	Mechanism, User, Password string
	Certificate               string // a PEM file that also has the key
}

// A copyJob is what a copier is to do.
type copyJob struct {
	login
	Group, From, To string
	Count           int
}

func (j copyJob) arguments(settings ...string) []string {
	return append([]string{j.Group, j.From, j.To, strconv.Itoa(j.Count)}, settings...)
}

func (l login) forJava() []string {
	settings := []string{"bootstrap.servers=" + l.Address, "ssl.truststore.type=PEM", "ssl.truststore.location=" + l.Authority}
	if l.Certificate != "" {
		return append(settings, "security.protocol=SSL", "ssl.keystore.type=PEM", "ssl.keystore.location="+l.Certificate)
	}
	module := "scram.Scram"
	if l.Mechanism == "PLAIN" {
		module = "plain.Plain"
	}
	return append(settings, "security.protocol=SASL_SSL", "sasl.mechanism="+l.Mechanism,
		fmt.Sprintf("sasl.jaas.config=org.apache.kafka.common.security.%sLoginModule required username=%q password=%q;", module, l.User, l.Password))
}

func (l login) forLibrdkafka() []string {
	settings := []string{"bootstrap.servers=" + l.Address, "ssl.ca.location=" + l.Authority}
	if l.Certificate != "" {
		return append(settings, "security.protocol=SSL", "ssl.certificate.location="+l.Certificate, "ssl.key.location="+l.Certificate)
	}
	return append(settings, "security.protocol=SASL_SSL", "sasl.mechanism="+l.Mechanism, "sasl.username="+l.User, "sasl.password="+l.Password)
}

func (l login) tlsConfig() (*tls.Config, error) {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	trusted, err := os.ReadFile(l.Authority)
	config.RootCAs.AppendCertsFromPEM(trusted)
	if err == nil && l.Certificate != "" {
		config.Certificates = make([]tls.Certificate, 1)
		config.Certificates[0], err = tls.LoadX509KeyPair(l.Certificate, l.Certificate)
	}
	return config, err
}

func (l login) franzClient(options ...kgo.Opt) (*kgo.Client, error) {
	config, err := l.tlsConfig()
	if err != nil {
		return nil, err
	}
	auth := scram.Auth{User: l.User, Pass: l.Password}
	for _, m := range []sasl.Mechanism{plain.Auth{User: l.User, Pass: l.Password}.AsMechanism(), auth.AsSha256Mechanism(), auth.AsSha512Mechanism()} {
		if m.Name() == l.Mechanism {
			options = append(options, kgo.SASL(m))
		}
	}
	return kgo.NewClient(append(options, kgo.SeedBrokers(l.Address), kgo.DialTLSConfig(config))...)
}

func javaForLogins(o *outside) *peer {
	p := newPeer(o.sandbox, "java", "-Dkafka=4.4.0")
	p.compile(o.source("members", "Copier.java"), o.source("members", "Subjects.java"))
	p.options = []string{"-Xlog:disable", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"}
	return p
}

func copyWithJava(protocol string) func(*outside, copyJob) []string {
	return func(o *outside, j copyJob) []string {
		return append(javaForLogins(o).java("Copier", j.arguments(j.forJava()...)...), "group.protocol="+protocol)
	}
}

func copyWithKcat(o *outside, j copyJob) []string {
	need(o.t, "kcat")
	const script = `values=$(kcat "${@:5}" -X auto.offset.reset=earliest -c "$4" -G "$1" "$2") && kcat "${@:5}" -P -t "$3" <<<"$values"`
	argv := append([]string{"bash", "-c", script, "bash"}, j.arguments("-m", "60")...)
	for _, setting := range j.forLibrdkafka() {
		argv = append(argv, "-X", setting)
	}
	return argv
}

func copyWithConfluent(o *outside, j copyJob) []string {
	return slices.Concat(o.pythonWith("members", "requirements.txt"), []string{o.source("members", "copier.py")}, j.arguments(j.forLibrdkafka()...))
}

func copyWithKafkaJS(o *outside, j copyJob) []string {
	return append(o.nodeMember("copier.js"), j.arguments(j.forLibrdkafka()...)...)
}

// copierVariable makes the test binary a copier, on the client that it names. The argument is a copyJob as JSON.
const copierVariable = "MUSTER_CONFORMANCE_COPIER"

func copyWithGo(client string) func(*outside, copyJob) []string {
	return func(o *outside, j copyJob) []string {
		job := must(o.t, func() ([]byte, error) { return json.Marshal(j) })
		return []string{"env", copierVariable + "=" + client, must(o.t, os.Executable), string(job)}
	}
}

func runGoCopier(client, job string) {
	var j copyJob
	err := json.Unmarshal([]byte(job), &j)
	switch {
	case err != nil:
	case client == "franz-go":
		err = franzCopy(context.Background(), j)
	case client == "sarama-v0":
		err = saramaCopy(j, sarama.SASLHandshakeV0)
	default:
		err = saramaCopy(j, sarama.SASLHandshakeV1)
	}
	if err != nil {
		log.Fatal(err)
	}
}

func franzCopy(ctx context.Context, j copyJob) error {
	client, err := j.franzClient(kgo.ConsumerGroup(j.Group), kgo.ConsumeTopics(j.From), kgo.DefaultProduceTopic(j.To), kgo.DisableAutoCommit())
	if err != nil {
		return err
	}
	defer client.Close()
	err = client.Ping(ctx)
	for left := j.Count; left > 0 && err == nil; {
		fetches := client.PollFetches(ctx)
		var copies []*kgo.Record
		fetches.EachRecord(func(r *kgo.Record) { copies = append(copies, kgo.SliceRecord(r.Value)) })
		if err := cmp.Or(fetches.Err(), client.ProduceSync(ctx, copies...).FirstErr()); err != nil {
			return err
		}
		left, err = left-len(copies), client.CommitUncommittedOffsets(ctx)
	}
	return err
}

func saramaCopy(j copyJob, handshake int16) (err error) {
	cfg := sarama.NewConfig()
	cfg.Version, cfg.ApiVersionsRequest = sarama.MaxVersion, handshake > 0
	cfg.Consumer.Offsets.Initial, cfg.Consumer.Return.Errors, cfg.Producer.Return.Successes = sarama.OffsetOldest, true, true
	s := &cfg.Net.SASL
	s.Enable, s.Version, s.Mechanism, s.User, s.Password = true, handshake, sarama.SASLMechanism(j.Mechanism), j.User, j.Password
	s.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient {
		return &saramaSCRAM{hash: map[string]xdg.HashGeneratorFcn{"SCRAM-SHA-256": xdg.SHA256, "SCRAM-SHA-512": xdg.SHA512}[j.Mechanism]}
	}
	cfg.Net.TLS.Enable = true
	cfg.Net.TLS.Config, err = j.tlsConfig()
	if err != nil {
		return err
	}
	producer, err := sarama.NewSyncProducer([]string{j.Address}, cfg)
	if err != nil {
		return err
	}
	group, err := sarama.NewConsumerGroup([]string{j.Address}, j.Group, cfg)
	if err != nil {
		return err
	}
	go func() {
		if err := <-group.Errors(); err != nil {
			log.Fatal(err)
		}
	}()
	return cmp.Or(group.Consume(context.Background(), []string{j.From}, saramaCopier{j, producer}), group.Close(), producer.Close())
}

type saramaCopier struct {
	copyJob
	producer sarama.SyncProducer
}

func (saramaCopier) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaCopier) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (c saramaCopier) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		if _, _, err := c.producer.SendMessage(&sarama.ProducerMessage{Topic: c.To, Value: sarama.ByteEncoder(m.Value)}); err != nil {
			log.Fatal(err)
		}
		session.MarkMessage(m, "")
		if int(m.Offset)+1 == c.Count {
			return nil
		}
	}
	select {} // saramaCopy ends the process with the error that has closed the claim
}

// saramaSCRAM is the SCRAM client of sarama's examples.
type saramaSCRAM struct {
	*xdg.ClientConversation
	hash xdg.HashGeneratorFcn
}

func (s *saramaSCRAM) Begin(user, password, authorizationID string) error {
	client, err := s.hash.NewClient(user, password, authorizationID)
	if err == nil {
		s.ClientConversation = client.NewConversation()
	}
	return err
}
