package conformance

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
)

// startComparedKafka starts Kafka 3.9 on ZooKeeper, with broker 1 as its controller. The listeners
// in front delay each direction. It also returns each broker's link to ZooKeeper.
func startComparedKafka(b *sandbox, brokers int, delay time.Duration, settings []string) (k *realKafka, links []*slowLink) {
	b.t.Helper()
	k = &realKafka{peer: newPeer(b, "kafka-3.9")}
	port := freePorts(b, 1)[0]
	zookeeper := "127.0.0.1:" + port
	k.serveZooKeeper(port)
	var direct, front []string
	for i := range brokers {
		ports := freePorts(b, 2)
		direct = append(direct, "127.0.0.1:"+ports[0])
		front = append(front, "127.0.0.1:"+ports[1])
		listeners := "listeners=DIRECT://" + direct[i] + ",FRONT://"
		bound := listeners + front[i]
		if delay > 0 {
			front[i] = startSlowLink(b, front[i], delay).address
		}
		links = append(links, startSlowLink(b, zookeeper, 0))
		broker := &kafkaBroker{jars: k.peer, id: i + 1}
		broker.config = k.file("kafka-"+ports[0]+".properties", slices.Concat(smallKafka(brokers), []string{
			fmt.Sprint("broker.id=", broker.id), "log.dirs=" + k.path("kafka-"+ports[0]), "zookeeper.connect=" + links[i].address,
			bound, "advertised." + listeners + front[i], "inter.broker.listener.name=DIRECT",
			"listener.security.protocol.map=DIRECT:PLAINTEXT,FRONT:PLAINTEXT", "min.insync.replicas=1", "group.initial.rebalance.delay.ms=0",
		}, settings)...)
		broker.restart()
		k.brokers = append(k.brokers, broker)
	}
	k.direct, k.front = strings.Join(direct, ","), strings.Join(front, ",")
	k.admin = kadm.NewClient(k.connect())
	return k, links
}

// A slowLink is a proxy that delays bytes without limiting their rate.
type slowLink struct {
	address string
	delay   time.Duration
	broken  atomic.Bool // it closes each connection that carries a byte
}

func startSlowLink(b *sandbox, target string, delay time.Duration) *slowLink {
	l := &slowLink{address: "127.0.0.1:" + freePorts(b, 1)[0], delay: delay}
	ln := must(b.t, func() (net.Listener, error) { return net.Listen("tcp", l.address) })
	b.t.Cleanup(func() { ln.Close() })
	go func() {
		for client, err := ln.Accept(); err == nil; client, err = ln.Accept() {
			server, err := net.Dial("tcp", target)
			if err != nil {
				client.Close()
				continue
			}
			go l.forward(client, server)
			go l.forward(server, client)
		}
	}()
	return l
}

// forward ends when either side closes.
func (l *slowLink) forward(from, to net.Conn) {
	type segment struct {
		data []byte
		due  time.Time
	}
	underWay := make(chan segment, 1024)
	defer close(underWay)
	go func() {
		defer to.Close()
		for s := range underWay {
			time.Sleep(time.Until(s.due))
			to.Write(s.data)
		}
	}()
	for buffer := make([]byte, 64<<10); ; {
		n, err := from.Read(buffer)
		if err != nil || l.broken.Load() {
			return
		}
		underWay <- segment{slices.Clone(buffer[:n]), time.Now().Add(l.delay)}
	}
}
