package conformance

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/IBM/sarama"
	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

// memberVariable makes the test binary a member program, on the client that it names.
const memberVariable = "MUSTER_CONFORMANCE_MEMBER"

const (
	memberHeartbeat = 500 * time.Millisecond
	memberPause     = 200 * time.Millisecond // the longest fetch, and the time between retries
)

func runGoMember(client string, args []string) {
	session, err := time.ParseDuration(args[5] + "ms")
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	consume := map[string]func(context.Context, memberArgs) error{"franz-go": franzMember, "sarama": saramaMember, "kafka-go": kafkaGoMember}[client]
	if err := consume(ctx, memberArgs{args[0], args[1], args[2], args[3], args[4], session, args[6], false}); err != nil {
		log.Fatal(err)
	}
}

func franzMember(ctx context.Context, a memberArgs) error {
	return franzMemberTo(ctx, a, os.Stdout, os.Stderr, kgo.OnPartitionsRevoked(func(ctx context.Context, client *kgo.Client, _ map[string][]int32) {
		if err := client.CommitUncommittedOffsets(ctx); err != nil {
			log.Print("commit: ", err)
		}
	}))
}

// franzMemberTo is franzMember for a process that has many members.
func franzMemberTo(ctx context.Context, a memberArgs, out, logs io.Writer, more ...kgo.Opt) error {
	balancer := map[string]kgo.GroupBalancer{"range": kgo.RangeBalancer(), "roundrobin": kgo.RoundRobinBalancer(),
		"sticky": kgo.StickyBalancer(), "cooperative-sticky": kgo.CooperativeStickyBalancer(),
		"server-uniform": kgo.StickyBalancer(), "server-range": kgo.RangeBalancer()}[a.assignor]
	options := []kgo.Opt{kgo.SeedBrokers(strings.Split(a.address, ",")...), kgo.ClientID(a.name), kgo.ConsumerGroup(a.group),
		kgo.ConsumeTopics(a.topic), kgo.Balancers(balancer), kgo.SessionTimeout(a.session), kgo.HeartbeatInterval(memberHeartbeat),
		kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll(), kgo.WithLogger(kgo.BasicLogger(logs, kgo.LogLevelInfo, func() string { return time.Now().Format("15:04:05.000 ") })),
		kgo.OnPartitionsAssigned(func(_ context.Context, client *kgo.Client, _ map[string][]int32) {
			_, generation := client.GroupMetadata()
			fmt.Fprintln(out, "assigned", generation)
		}),
		kgo.OnPartitionsLost(func(_ context.Context, _ *kgo.Client, lost map[string][]int32) {
			if len(lost) > 0 {
				fmt.Fprintln(out, "lost")
			}
		})}
	if strings.HasPrefix(a.assignor, "server-") {
		options = append(options, kgo.ServerSideBalancer())
	}
	if strings.HasPrefix(a.topic, "^") {
		options = append(options, kgo.ConsumeRegex())
	}
	if a.instance != "" {
		options = append(options, kgo.InstanceID(a.instance))
	}
	client, err := kgo.NewClient(append(options, more...)...)
	if err != nil {
		return err
	}
	defer client.Close()
	for ctx.Err() == nil {
		records, next := client.PollFetches(ctx).Records(), map[int32]int64{}
		for _, r := range records {
			fmt.Fprintln(out, "read", r.Partition, r.Offset, string(r.Value), time.Now().UnixMicro())
			next[r.Partition] = r.Offset + 1
		}
		if err := client.CommitRecords(ctx, records...); err != nil {
			fmt.Fprintln(logs, "commit:", err)
		} else {
			for partition, offset := range next {
				fmt.Fprintln(out, "committed", partition, offset)
			}
		}
		client.AllowRebalance()
	}
	return nil
}

func saramaMember(ctx context.Context, a memberArgs) error {
	sarama.Logger = log.Default()
	strategy := map[string]sarama.BalanceStrategy{"range": sarama.NewBalanceStrategyRange(), "roundrobin": sarama.NewBalanceStrategyRoundRobin(),
		"sticky": sarama.NewBalanceStrategySticky(), "cooperative-sticky": sarama.NewBalanceStrategyCooperativeSticky()}[a.assignor]
	cfg := sarama.NewConfig()
	cfg.Version, cfg.ClientID = sarama.MaxVersion, a.name
	cfg.Consumer.Offsets.Initial, cfg.Consumer.Offsets.AutoCommit.Interval = sarama.OffsetOldest, memberPause
	cfg.Consumer.Group.Rebalance.GroupStrategies = []sarama.BalanceStrategy{strategy}
	cfg.Consumer.Group.Session.Timeout, cfg.Consumer.Group.Heartbeat.Interval = a.session, memberHeartbeat
	cfg.Consumer.Group.InstanceId = a.instance
	admin, err := sarama.NewClusterAdmin(strings.Split(a.address, ","), cfg)
	if err != nil {
		return err
	}
	defer admin.Close()
	group, err := sarama.NewConsumerGroup(strings.Split(a.address, ","), a.group, cfg)
	if err != nil {
		return err
	}
	handler := &saramaHandler{admin: admin, group: a.group, mark: strconv.Itoa(os.Getpid())}
	for ctx.Err() == nil {
		if err := group.Consume(ctx, []string{a.topic}, handler); err != nil {
			log.Print("consume: ", err)
			time.Sleep(memberPause)
		}
	}
	return group.Close()
}

type saramaHandler struct {
	admin sarama.ClusterAdmin
	group string
	mark  string // the metadata of its commits

	mu         sync.Mutex
	generation int32
}

func (*saramaHandler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*saramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h *saramaHandler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	var asked time.Time
	for m := range claim.Messages() {
		h.printRecord(session, m)
		session.MarkMessage(m, h.mark)
		if time.Since(asked) > memberPause {
			h.printCommit(claim)
			asked = time.Now()
		}
	}
	return nil
}

// printRecord looks at the generation each time, because a cooperative rebalance changes it without a callback.
func (h *saramaHandler) printRecord(session sarama.ConsumerGroupSession, m *sarama.ConsumerMessage) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if generation := session.GenerationID(); generation != h.generation {
		h.generation = generation
		fmt.Println("assigned", generation)
	}
	fmt.Println("read", m.Partition, m.Offset, string(m.Value))
}

// printCommit asks the coordinator for the claim's last commit, because sarama does not report successful ones.
func (h *saramaHandler) printCommit(claim sarama.ConsumerGroupClaim) {
	response, err := h.admin.ListConsumerGroupOffsets(h.group, map[string][]int32{claim.Topic(): {claim.Partition()}})
	if err != nil {
		log.Print("fetch offset: ", err)
		return
	}
	b := response.GetBlock(claim.Topic(), claim.Partition())
	if b != nil && b.Err == sarama.ErrNoError && b.Metadata == h.mark {
		fmt.Println("committed", claim.Partition(), b.Offset)
	}
}

// kafkaGoMember uses ConsumerGroup, as a Reader with a group id does, because that hides the generation.
func kafkaGoMember(ctx context.Context, a memberArgs) error {
	balancer := map[string]kafkago.GroupBalancer{"range": kafkago.RangeGroupBalancer{}, "roundrobin": kafkago.RoundRobinGroupBalancer{}}[a.assignor]
	group, err := kafkago.NewConsumerGroup(kafkago.ConsumerGroupConfig{ID: a.group, Brokers: strings.Split(a.address, ","), Topics: []string{a.topic},
		Dialer: &kafkago.Dialer{ClientID: a.name}, GroupBalancers: []kafkago.GroupBalancer{balancer},
		SessionTimeout: a.session, HeartbeatInterval: memberHeartbeat, JoinGroupBackoff: memberPause, Logger: log.Default()})
	if err != nil {
		return err
	}
	for ctx.Err() == nil {
		generation, err := group.Next(ctx)
		if err != nil {
			log.Print("join: ", err)
			continue
		}
		fmt.Println("assigned", generation.ID)
		var readers sync.WaitGroup
		for _, p := range generation.Assignments[a.topic] {
			readers.Add(1)
			generation.Start(func(current context.Context) {
				defer readers.Done()
				current, cancel := context.WithCancel(current)
				defer cancel()
				defer context.AfterFunc(ctx, cancel)()
				log.Printf("partition %d: %v", p.ID, kafkaGoPartition(current, a, generation, p))
			})
		}
		readers.Wait()
	}
	return group.Close()
}

func kafkaGoPartition(ctx context.Context, a memberArgs, generation *kafkago.Generation, p kafkago.PartitionAssignment) error {
	reader := kafkago.NewReader(kafkago.ReaderConfig{Brokers: strings.Split(a.address, ","), Topic: a.topic, Partition: p.ID, MaxWait: time.Second})
	defer reader.Close()
	if err := reader.SetOffset(p.Offset); err != nil {
		return err
	}
	var committed time.Time
	for {
		m, err := reader.FetchMessage(ctx)
		if err != nil {
			return err
		}
		fmt.Println("read", p.ID, m.Offset, string(m.Value))
		if time.Since(committed) < memberPause {
			continue
		}
		if err := generation.CommitOffsets(map[string]map[int]int64{a.topic: {p.ID: m.Offset + 1}}); err != nil {
			return err
		}
		fmt.Println("committed", p.ID, m.Offset+1)
		committed = time.Now()
	}
}
