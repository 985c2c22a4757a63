// Command figures measures the figures in docs/performance.md and docs/limits.md, and compares two builds. It uses
// Muster as its users do, through processes, sockets and signals, and links none of its code.
//
//	main.go        flags, order, output
//	figure.go      what a figure is, and how it is printed
//	process.go     child processes, each bounded in time; internal/testkit/rig starts and ends them
//	daemon.go      a daemon on free ports
//	start.go       start to ready; memory
//	kcat.go        records for start and takeover
//	takeover.go    from a signal, or a registration, to the last owner key
//	takeover_peers.go  the same after kill -9, beside Kafka 0.8.2.2 and 4.4
//	takeover_worker.go  the same for Go workers with and without Watched
//	agents.go      the same after crashes beside an agent and beside a daemon, in turns
//	agents_idle.go the memory and the requests of idle agents
//	deploys.go     rolling restarts, a partition that keeps failing, and lookups of owners
//	deploys_kafka.go  the same restarts of static members at Kafka 4.4
//	offsets.go     commits of offsets, in the topic and in the registry
//	groups.go      classic groups: rebalances and commits
//	groups_many.go 100,000 of them: memory, heartbeats and restarts
//	member.go      their members, on raw connections
//	groups_consumer.go  consumer groups (KIP-848): joins, cold starts, heartbeats, assignors
//	readers.go     their franz-go members
//	dual.go        commits to both stores beside those to one
//	compact.go     the sessions that muster registry compact costs
//	cluster.go     three daemons and their etcd
//	router.go      a client that follows a group's coordinator
//	zookeeper.go   the ZooKeeper port beside ZooKeeper 3.8: requests, watches, idle sessions
//	zookeeper_three.go  writes at three daemons beside an ensemble of three ZooKeepers
//	zookeeper_kill.go  takeovers among consumers of Kafka 0.8.2.2
//	zookeeper_client.go  a session on a raw connection
//	transfer.go    records in and out beside Kafka 4.4, by the client in ../transfer
//	disk.go        what the disk takes without a server
//	topics.go      the topics of both servers for that
//	children.go    the rate of muster consume --exec, the CPU of a pipe, and the transactions of checkpoints
//	pipe_readers.go  readers of its pipe: by chunks beside Muster 0.9, by lines, and one that slows down
//	consumer.go    the processor time of Muster's Go consumer beside a franz-go group
//	consumer_backlog.go  its memory with a backlog
//	consumer_turns.go  how a slow handler serves 200 partitions with a backlog
//	baseline.go    take-over, commits, produce and fetch beside an earlier build
//	upstream.go      a daemon with --kafka beside direct clients: throughput
//	upstream_clients.go  producers that wait, many readers, and the death of a leader
//	cutover.go     Kafka 3.9 on ZooKeeper 3.8, which groups leave
//	cutover_roll.go  how long partitions go unread while a deploy moves a group
//	replacement.go its console consumers
//	cutover_status.go  muster cutover status for 200 and 2,000 groups
//	cutover_estate.go  dead groups under a cap, the blocker of a wide group, restarts after a take
//	scale.go       a registry that is large, busy or both: the list of parts
//	scale_members.go  what Muster's own members ask of it
//	scale_fleet.go  fleets beside the floor: flags, plans, the throttle, targets
//	scale_trial.go  one fleet's start, rest and return, and frozen nodes
//	scale_site.go   its cluster
//	scale_external.go  such a cluster on an external etcd
//	scale_links.go the links among its nodes, which can be cut
//	scale_old.go    a fleet of old consumers
//	scale_distant.go  a lone member behind a slow network
//	scale_daemon.go  thousands of old consumers beside thousands of topics: memory, starts, dual commits
//	lag.go         how soon slow groups have a problem
//	lag_cost.go    the daemon's CPU time and memory with 1,000 groups that lag
//	growth.go      each step at the usual size and at ten times that: dimensions, ratios, tables
//	growth_steps.go  those steps: the commands, the page, the metrics and the members
//	growth_wide.go consume and import with thousands of partitions, beside kcat and the baseline
//	paired.go      two daemons in turns, for small differences
//	warm.go        how long a JVM runs a load before it is measured
//	compare.go     what a comparison is, and how it is printed
//	load.go        who commits: raw sockets, frames that are prepared
//	kafka.go       the real Kafka 0.8.2.2 and 4.4, to compare with
//
// # Benchmarks elsewhere
//
// These need the setup of a test, and run from the top of the repository. The first needs root, and
// the last needs Chromium and a build of muster.
//
//	go test -C deploy/tests -run '^$' -bench Cut -benchtime 3x -timeout 30m
//	go test -tags=integration ./cmd/muster/tests -run '^$' -bench 'WatchOfHistory|WorkerCommits' -benchtime 5x
//	go test -C conformance -run '^$' -bench 'Page$|PageAtScale|Observer$' -benchtime 5x -timeout 30m -binary FILE
//
// # Rounds
//
// The servers in a comparison take turns, and a ratio is the median of the rounds' ratios. So it can differ from
// the quotient of the two rates beside it. A figure on the page is the median of three rounds, with these exceptions:
//
//   - One round: memory, idle costs, the fleets of 2,000 and those on three nodes, and the section lag.
//   - Five to nine rounds: the ZooKeeper port, and muster consume --exec.
//   - Take-overs: 15 kills that a daemon or an agent sees, and 6 of each other kind. The section agents has
//     21 crashes of each kind on three daemons, and its ratios are quotients of the medians.
//   - Deploys: six restarts with each of three strategies. Kafka's static members use the classic protocol.
//
// The role of etcd is measured at one etcd member of version 3.7.5, which does not sync. For the part roll, three
// console consumers with their default settings read 12 partitions from Kafka 3.9. Each old one stops 5 to 8 s after
// a new one has started, and the new ones at Kafka are those of 4.4 with the classic protocol. Dual commits are
// those of eight consumers that do not pause.
//
// # Warm peers
//
// A JVM is slow until it has compiled the code of a load. So before a rate or a latency is compared,
// ZooKeeper or Kafka runs that load until its rate stops rising; warm.go has the rule. The rates of each
// warm-up go to stderr. A rate that still rises after 10 minutes fails the section. A daemon gets
// one turn of the load that is not counted.
//
// Some waits are set by a timer, and their load is too slow to warm a JVM up. For the joins of real clients,
// Kafka's coordinator warms up with commits. For the part roll, ZooKeeper warms up with starts and writes, and
// Kafka with commits and single records. Each console consumer is a new JVM, as it is in a real deploy. Nothing
// warms up for a wait that a session timeout sets.
//
// # A large company
//
// In scale_daemon.go each group is one session that sends the requests of Kafka 0.8.2's consumer, and
// then pings. Sessions are opened 32 at a time, and start at once. A group's heap is what 500 of them
// add to the live heap of a daemon with --http, so it includes the connection and the embedded etcd. The
// part cap needs root, for a control group. Starts are slower than ZooKeeper's because a claim writes four
// keys in etcd: the node, its metadata, that of its parent, and an entry of the history.
//
// # Dual commits
//
// With __consumer_offsets in etcd, both halves of a setData share one transaction if the client's daemon
// coordinates its group, as each does here. At another daemon, on disk, or with --kafka, the ZooKeeper
// port writes the registry first and then the topic.
//
// # Takeover
//
// The part worker kills one of three Go workers that each have a control group, which needs root. Those with and
// without Watched take turns. With -baseline and -baseline-source, the baseline's default worker follows at its own daemon.
//
// The time runs from the signal, or from the registration for a join, until an etcdctl watch sees
// the last owner key of an even split. With range, the loss of the first or last consumer also
// moves two partitions between the survivors. A daemon on the same host notices a kill and ends the
// session. Otherwise the lease has to expire; it was renewed up to a third of its length earlier,
// and each kill comes at a random moment of that time. With -baseline, the part events runs both builds in
// turns, and prints the ratio of each median.
//
// The part peers kills one of three members that share 12 partitions, each kind with its default settings.
// The kills that a daemon or an agent notices come first, in turns. All other groups only wait for a
// session timeout, and run side by side. The owners of Kafka 0.8.2.2 are polled every 20 ms. franz-go has no
// owner keys, so its time ends when each partition has been read by its new owner. Its two survivors share a process.
//
// # Deploys
//
// Six processes of muster consume share 60 partitions, and the group settles after each step of a roll.
// A successor that starts first runs for 1 s before its predecessor gets SIGTERM. A pause runs from the
// deletion of an owner key to its next creation, as an etcdctl watch sees them. Kafka's members are
// franz-go clients in the benchmark's own process, so their pauses include no start of a process. Such a
// pause runs from the predecessor's callback for its last partitions to the successor's for its first.
//
// # Commits
//
// The client shares the processors, so it is one thread that sends prepared frames. Each connection
// has one commit in flight, and any error fails the run. All servers stay up and take turns.
//
// # The ZooKeeper port
//
//   - Each server syncs before it answers, and is a single node except in the part ensemble. Each
//     ZooKeeper has a heap of 1 GB. Each connection is a group's member, and writes or reads the
//     offset of its own partition, one request at a time.
//   - The part ensemble runs three daemons, three ZooKeepers and three daemons of -baseline in
//     turns. The 16 connections are spread over the servers. A leader answers sooner than a follower,
//     so a lone connection is at each server for a third of the run. The CPU time is that of all
//     three servers, and includes the opening of the sessions.
//   - setData costs etcd four comparisons (session, owner key, node, metadata) and two puts (node,
//     metadata). etcd applies them on one goroutine. Registry commits need only one put, so their
//     rate bounds that of setData.
//   - Watches. The time runs from sending setData until the last of 1,000 sessions has read its
//     event.
//   - Idle sessions ping every 2 s, as the old consumer does. The figure is the whole daemon, read
//     during 30 s.
//   - The kill hits one of three ConsoleConsumers with default settings, which share 12
//     partitions. ZooKeeper has a broker of 0.8.2.2.
//
// # Groups
//
//   - The servers take turns. The driver sends raw requests, and checks error codes, generations,
//     assignments and, after the restarts, every offset. Muster runs with its defaults and embedded
//     etcd. Kafka has a heap of 1 GB and does not sync. For the 100,000 groups it has no initial
//     rebalance delay, because it serves one request of a connection at a time.
//   - Records. Every 10 ms, the driver writes a record to each partition of the members that have
//     yet to read from one. They see a busy topic, and the rest of the group is idle. The topic is
//     not synced. On a quiet topic, franz-go may read an added partition only after its waiting
//     fetch has ended, up to 5 s later.
//   - The join comes at a random moment, in a group that has been stable for several heartbeat
//     intervals. Nine members each give up one partition. Without holds, each hears of that with
//     its next regular heartbeat: the first one soon, the last after most of the 5 s. All members
//     that have heard use the short interval until then. Without the short interval, the new member
//     itself asks again only after 5 s.
//   - The 100 members are one process. They share two cores with the server, which lengthens the
//     eager rows most. The groups of crash run side by side. Each event comes 6 to 12 s after the
//     previous rebalance. Only members that have yet to read a partition get records.
//   - librdkafka hears of the second round of a cooperative rebalance at once, but waits 2 s before
//     it joins again.
//
// # Produce and fetch
//
//   - Client. transfer is one franz-go client in its own process, because Kafka's tool reaches its
//     limit before the server does. Its settings are the same for both servers, and Kafka's
//     defaults where those exist: linger 5 ms, 32 MiB buffered, batches up to 1 MB, 5 requests in
//     flight, fetches of 50 MiB and 1 MiB per partition. Records are uncompressed text and go to
//     all partitions in turn.
//   - Runs. Both servers warm up and then take turns in random order. Each run has a new client
//     and, for produce, a new topic. It checks that every acknowledged record is stored, or that
//     every offset arrives once and in order. A run in which Muster syncs lasts 30 s for both
//     servers, and needs room for up to 20 GB.
//   - CPU is the time of the whole process for 10^9 bytes of values. A client that takes more than
//     the server limits the throughput, as with records of 100 B; then the CPU time says more. In
//     the prepared rows the client reuses batches of 100 kB and does not decode what it fetches.
//   - Latency. The client produces 100 MB/s for -synced. A record's time counts from the moment at
//     which it was due, so a server that holds the client up cannot hide that.
//   - Memory is VmRSS after a run. Kafka has its default heap of 1 GB.
//
// With -baseline, two standard errors are up to 0.1, so one load cannot show a loss of 2 %. The row of
// all loads of commits can, with -commits 250ms -runs 40.
// To see the noise, pass the same file to -binary and -baseline.
//
// # The Go consumer
//
// Each reading is a new process, internal/testkit/readcost, in a new group with default settings and
// a handler that only counts. Its processor time, with the kernel's, runs from the assignment to the
// last record. Records are uncompressed, and the ways take turns. The way held finishes the first
// record last. "on 8" means eight partitions. The largest topic takes 1 GB of disk.
//
// The section backlog reads 300 MB in records of 200 B, from 200 partitions and from 8. It has the peak
// resident memory of a consumer whose handler blocks, and the rate and processor time of one whose handler
// counts. With -baseline-source, the consumer of that source takes turns with this one at the same daemon.
//
// The section turns has the same figures for 380 MB in records of 1 kB, in 200 partitions and batches of 1 MB. zstd
// leaves about a fifteenth of that. A handler that takes 10 ms then reads for 60 s. From 15 s to 45 s, one more partition
// gets a record every 3 s. Its wait is the median time from the write to the handler, or else to the end of the run.
//
// # Members at scale
//
//   - The members are goroutines of one process, internal/testkit/crowd, which shares the
//     processors with the daemon. They do nothing with their partitions. Each has its own
//     connection and view and a session of 6 s, except the 500 of one group, which share theirs
//     and have sessions of 30 s. Bytes are all that the process reads, divided by its members.
//   - The baseline of the 500 has its own daemon and its own members, built in -baseline-source.
//   - A restart lasts from SIGTERM until the daemon would be ready if it had no clients.
//   - The part claims starts 100 members of one group at once, and ends 2 s after the last claim.
//   - The part distant delays all bytes by 125 ms in each direction, but not TCP's handshake.
//
// # Fleets
//
// Three parts of the section scale take a fleet through scenarios. Each kind of member gets a new
// cluster. -clusters, -kinds, -scenarios and -members replace a part's own choice, and -methods lists
// the requests. With -baseline and -baseline-source, that build's daemons and members run too.
//
//	part    members                clusters      scenarios
//	fleet   300 and 20 bystanders  one, secure   start and return, both throttled; idle
//	small   40                     one           start, return
//	frozen  500, or 30 on plain    secure, plain follower, leader
//
// For example:
//
//	go run ./figures -only scale -parts fleet -clusters one -kinds floor,worker -scenarios start -methods
//
// The method is the same in all three:
//
//   - Clusters. one is a single daemon, and plain is three without TLS. secure is three from muster
//     cluster init, where the members' user may read the topic and all groups. All daemons have --http.
//     external, which runs only if it is named, is three daemons and three members of a plain etcd. There
//     the throttle, the faults, the processor time and the memory are those of etcd's members.
//   - Members. Each is alone in its group, has its own connection and a session of 6 s, and is given all
//     nodes. It works when it owns the four partitions of an empty topic. A consumer must also know
//     its offsets. Bystanders are of the fleet's kind, and work before the fleet starts.
//   - The floor is a bare clientv3: a lease, a registration, a watch, one transaction of four claims,
//     and renewals. After a lost lease, it reads once to wait for a leader, revokes the lease, and begins again.
//   - The kind old imitates Kafka 0.8's consumer at the ZooKeeper port, without watches. It leaves a
//     connection that is silent for 4 s, and resumes its session at the next node within 1 s.
//   - The throttle. A collapse is a cliff, which a fast machine hides. So each daemon gets the share of
//     a core with which the floor's start takes 3.8 to 4.2 s. The search ends after five tries; check the
//     floor's time, and pass the share to -cores to skip the search. SIGSTOP and SIGCONT enforce the
//     share in steps of 10 ms, until 6 s after all members work. That share is near the cliff's edge, and
//     half of it is beyond that edge. If the floor itself loses sessions, its time is no measure.
//   - A return follows 15 s of SIGSTOP for all daemons, and its time counts from their end. A frozen
//     node is stopped for 15 s, and sessions are counted for 11 s more. The scenario cut, which runs only
//     if it is named and only on plain, cuts a follower off from its peers for that time. The scenario
//     election, which also has to be named, kills the leader and starts it again after 6 s.
//   - If a fleet does not work within -bound, the figure is the number of members that do not.
//     The fleet then gets that time again, without the throttle, before its next scenario.
//   - Requests are the gRPC messages that the members send, also on streams. For consumers, the requests
//     at the daemons' Kafka ports are added, which include a few of the daemons' own. A start or return
//     counts until 1 s after all work, and leaves out renewals and fetches, which depend only on its
//     length. A return includes what the members send during the outage. The targets for these counts
//     apply to the part small, where nobody waits.
//   - Connections. For consumers, a start or a return also has the Kafka connections that the daemons
//     have accepted and refused, which include a few of their own. The peak is that of the busiest daemon,
//     from a look at /proc/net/tcp twice a second.
//   - Lost sessions. A member's session counts from its registration on. The one session that an outage
//     costs each member and each stopped daemon is not counted.
//   - An idle fleet is not throttled. The daemons' CPU includes what they use without members. The
//     memory for each member is the growth of VmRSS since before the start. Both need hundreds of members.
//
// # Lag
//
// With -baseline, both builds run at the same time, each with a daemon and clients of its own. The daemons
// have --http, and nobody looks at the page.
//
//   - The part slow runs five slow groups and a healthy one on one daemon. Each partition has its own
//     member, a kcat with librdkafka's commit interval of 5 s, whose output is read at a fixed rate. The
//     pipe holds about 64 records. The time runs from the first records until muster status, which runs
//     each 5 s, reports any problem of the group. A group without one has no row.
//   - In the part lagging, 1,000 classic groups of one member share a topic of 12 partitions. Each partition
//     gets 10 records a second. Each 5 s, a group commits half of the log on a raw connection; it fetches
//     nothing. The figures are of the whole daemon, so they include the commits. Resident memory is the
//     median of a look each second, and the live heap is read at the end.
//
// # Growth
//
// Five parts each take two new daemons through the same steps, once. The second daemon has ten times as much of one thing:
//
//	part             usual  what grows
//	more-groups      100    stopped groups, each with an offset in each partition
//	more-topics      100    topics of two partitions, which all groups read
//	more-teams       100    such topics, each with a stopped group of its own
//	more-partitions  990    the partitions of one topic
//	more-members     10     the members of the running group, which share 200 partitions
//
// Otherwise there are one stopped group, one topic of four partitions, and one member. -usual replaces a part's
// number, and -steps chooses steps by name. For example:
//
//	go run ./figures -only growth -parts more-topics -usual 300 -steps 'consume|status'
//
// The method is the same in all five:
//
//   - A step has four costs: the CPU time and the peak memory of its process, the daemon's CPU time, and the requests
//     that the daemon and its etcd receive meanwhile. A ratio above 15 is marked. Less than 0.05 s or 10 requests count as that much.
//   - A step lasts until the daemon rests, but at most 3 s longer than its work. The daemon's costs include its upkeep in
//     that time, so a busy machine raises them. The page and /metrics have no process, and their memory is the daemon's VmRSS.
//   - Work that the daemon does later, at a timer, can fall into a step of one size only. An example is its look at
//     each group that topics delete has emptied. So repeat a marked step with -steps before you look for its cause.
//   - The steps from status to the page look at a running group of consumers. /metrics is read three times, and
//     each view of the page for 2 s after its first frame. offsets reset and offsets migrate take all stopped groups.
//   - The members of a start share one process, and each has its own connection and a session of 60 s. A start
//     or a join lasts until each partition has an owner. A join has only the process of the new member.
//   - topics create lasts until the daemon has opened all logs.
//   - muster run starts and stops a child for a tenth of the partitions, and its CPU time includes theirs.
//   - The daemon of more-partitions needs a limit of 20,000 open files.
//
// The part wide has two ratios of CPU times: muster consume -e over kcat, and a large offsets import over a small one.
// Each import writes all its offsets, to a topic without a log. With -baseline, that build runs once too, and
// each of its commands is killed after 25 s.
package main
