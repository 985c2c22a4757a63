package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

// The estate of the survey. Each group has offsets of one topic, and every fourth has members.
const (
	surveyTopics     = 20
	surveyPartitions = 6
	surveyMembers    = 3
)

// measureSurvey times "muster cutover status" for a small and a large estate, before any daemon runs
// and through one.
func (b *bench) measureSurvey(ctx context.Context) error {
	kafka, err := b.startOldKafka(ctx, "forceSync=no", "minSessionTimeout=3600000", "maxSessionTimeout=3600000") // only the preparation writes, and its session does not ping
	if err != nil {
		return err
	}
	defer kafka.kill()
	p, err := freePorts()
	if err != nil {
		return err
	}
	d, err := b.startDaemon(ctx, b.dir+"/survey", p, "--kafka", kafka.address)
	if err != nil {
		return err
	}
	defer d.Kill()
	for i := range surveyTopics {
		if err := d.createTopic(ctx, fmt.Sprint("topic-", i), surveyPartitions); err != nil {
			return err
		}
	}
	old := []string{"cutover", "status", "--zookeeper", kafka.zookeeper + oldChroot}
	ways := []struct {
		name  string
		argv  []string
		small float64
	}{
		{name: "through a daemon", argv: d.client(old...)}, // its first run makes Kafka create the offsets topic
		{name: "without a daemon", argv: append([]string{b.binary}, append(old, "--kafka", kafka.address)...)},
	}
	z, err := dialZooKeeper(kafka.zookeeper)
	if err != nil {
		return err
	}
	defer z.close()
	groups := 0
	for _, size := range []int{200, 2000} {
		if err := addOldGroups(z, groups, size); err != nil {
			return err
		}
		groups = size
		for i := range ways {
			way := &ways[i]
			f := b.figure("cutover", fmt.Sprintf("status %s, %d groups", way.name, size), "s")
			err := b.warmUp(ctx, "Kafka 3.9 and ZooKeeper 3.8: "+f.Name, func(int) (float64, error) {
				took, err := b.timeSurvey(ctx, way.argv, size, false)
				return float64(size) / took.Seconds(), err
			})
			if err != nil {
				return err
			}
			for range b.runs {
				took, err := b.timeSurvey(ctx, way.argv, size, true)
				if err != nil {
					return err
				}
				f.addTime(took)
			}
			if way.small == 0 {
				way.small = f.Median
			} else {
				f.target(5)
				b.figure("cutover", "status "+way.name+", 2000 of 200 groups", "times").target(12).add(f.Median / way.small)
			}
		}
	}
	return d.stop(ctx)
}

// timeSurvey fails unless the survey finds all groups. If complete is set, nothing may be unknown.
func (b *bench) timeSurvey(ctx context.Context, argv []string, groups int, complete bool) (time.Duration, error) {
	var totals, note string
	p, err := b.start(spec{name: "cutover-status", args: argv, lines: func(line string, _ time.Time) {
		if strings.Contains(line, " groups: ") {
			totals = line
		} else if strings.HasPrefix(line, "note: ") {
			note = line
		}
	}})
	if err != nil {
		return 0, err
	}
	defer p.Kill()
	err = p.wait(ctx, 2*time.Minute) // its status is 1, because the groups need ZooKeeper
	took := time.Since(p.Started)
	p.Kill()
	if !strings.HasPrefix(totals, fmt.Sprintf("%d groups: %[1]d in ZooKeeper", groups)) || complete && note != "" {
		return 0, errors.Join(fmt.Errorf("the survey of %d groups says %q and %q", groups, totals, note), err)
	}
	return took, nil
}

// addOldGroups creates the nodes of some groups.
func addOldGroups(z zkSession, from, to int) error {
	for i := from; i < to; i++ {
		group, topic := fmt.Sprint("group-", i), fmt.Sprint("topic-", i%surveyTopics)
		base := oldChroot + "/consumers/" + group
		nodes := [][2]string{{base + "/ids", ""}, {base + "/owners/" + topic, ""}}
		for n := range surveyPartitions {
			nodes = append(nodes, [2]string{fmt.Sprintf("%s/offsets/%s/%d", base, topic, n), "0"})
		}
		for n := 0; i%4 == 0 && n < surveyMembers; n++ {
			nodes = append(nodes, [2]string{fmt.Sprintf("%s/ids/%s_host-%d-1700000000000-0123abcd", base, group, n),
				fmt.Sprintf(`{"version":1,"subscription":{%q:1},"pattern":"static","timestamp":"0"}`, topic)})
		}
		for _, node := range nodes {
			flags := zkPersistent
			if strings.Contains(node[0], "/ids/") {
				flags = zkEphemeral
			}
			if err := z.create(node[0], node[1], flags); err != nil {
				return err
			}
		}
	}
	return nil
}
