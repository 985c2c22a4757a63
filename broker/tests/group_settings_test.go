//go:build integration

package tests

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

const (
	groupResource      = kmsg.ConfigResourceTypeGroupConfig
	sessionSetting     = "consumer.session.timeout.ms"
	heartbeatSetting   = "consumer.heartbeat.interval.ms"
	assignmentSetting  = "consumer.assignment.interval.ms"
	dualCommitSettings = `{"version":1,"config":{"offsets.dual.commit":"true"}}`
)

type settingChange = kmsg.IncrementalAlterConfigsRequestResourceConfig

func setTo(name, value string) settingChange { return settingChange{Name: name, Value: &value} }

func unset(name string) settingChange {
	return settingChange{Name: name, Op: kmsg.IncrementalAlterConfigOpDelete}
}

func wideGroupBounds(t *testing.T) broker.Config {
	cfg := config(t)
	cfg.GroupConsumerMinSessionTimeout, cfg.GroupConsumerMinHeartbeatInterval, cfg.GroupConsumerAssignmentInterval = time.Second, 100*time.Millisecond, 0
	onePromptCoordinator(&cfg)
	return cfg
}

func (a requester) tryAlterGroup(group string, validateOnly bool, changes ...settingChange) kmsg.IncrementalAlterConfigsResponseResource {
	a.t.Helper()
	return answer[*kmsg.IncrementalAlterConfigsResponse](a, &kmsg.IncrementalAlterConfigsRequest{ValidateOnly: validateOnly,
		Resources: []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: groupResource, ResourceName: group, Configs: changes}}}).Resources[0]
}

func (a requester) alterGroup(group string, changes ...settingChange) {
	a.t.Helper()
	res := a.tryAlterGroup(group, false, changes...)
	a.is("alter", res.ErrorCode, nil, res.ErrorMessage, "")
}

// groupValues returns assignment interval, heartbeat interval and session timeout. A star marks
// the group's own.
func (a requester) groupValues(group string) string {
	a.t.Helper()
	_, res := a.setting(groupResource, group, "")
	a.is("describe", res.ErrorCode, nil, res.ErrorMessage, "")
	var values []string
	for _, c := range res.Configs[:3] {
		values = append(values, orEmpty(c.Value)+map[bool]string{true: "*"}[c.Source == kmsg.ConfigSourceGroupConfig])
	}
	return strings.Join(values, " ")
}

func (a requester) configuredGroups() (names []string) {
	a.t.Helper()
	for _, r := range answer[*kmsg.ListConfigResourcesResponse](a, &kmsg.ListConfigResourcesRequest{ResourceTypes: []int8{int8(groupResource)}}).ConfigResources {
		names = append(names, r.Name)
	}
	return names
}

func TestGroupSettingsByRequest(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, wideGroupBounds(t))
	st := openStore(t, d)
	for name, test := range map[string]func(*testing.T, requester, registry.Store){
		"alter": alterGroupSettings, "describe": describeGroupSettings, "other settings": keepOtherGroupSettings, "names": groupSettingsNames,
	} {
		t.Run(name, func(t *testing.T) { test(t, requests(t, d), st) })
	}
}

func alterGroupSettings(t *testing.T, a requester, st registry.Store) {
	type changes = []settingChange
	const group, changed = "a b/c", "0 700* 50000*"
	for _, c := range []struct {
		what    string
		dry     bool
		changes changes
		code    error
		says    string
		then    string
	}{
		{"validate only", true, changes{setTo(heartbeatSetting, "700")}, nil, "", "0 5000 45000"},
		{"set", false, changes{setTo(heartbeatSetting, "700"), setTo(sessionSetting, " +50000 ")}, nil, "", changed},
		{"validate only, wrong", true, changes{setTo(heartbeatSetting, "99")}, kerr.InvalidConfig, "at least --group-consumer-min-heartbeat-interval-ms, which is 100", changed},
		{"one is too large", false, changes{setTo(heartbeatSetting, "800"), setTo(sessionSetting, "60001")}, kerr.InvalidConfig, "--group-consumer-max-session-timeout-ms", changed},
		{"negative", false, changes{setTo(assignmentSetting, "-1")}, kerr.InvalidConfig, "--group-consumer-min-assignment-interval-ms", changed},
		{"overflow", false, changes{setTo(assignmentSetting, "9223372036854775807")}, kerr.InvalidConfig, "--group-consumer-max-assignment-interval-ms", changed},
		{"no number", false, changes{setTo(sessionSetting, "soon")}, kerr.InvalidConfig, `"soon": want a whole number`, changed},
		{"unknown", false, changes{setTo("consumer.nothing", "1")}, kerr.InvalidConfig, "consumer.nothing", changed},
		{"no list", false, changes{{Name: sessionSetting, Op: kmsg.IncrementalAlterConfigOpAppend, Value: new("1")}}, kerr.InvalidConfig, "not a list", changed},
		{"no value", false, changes{{Name: sessionSetting}}, kerr.InvalidRequest, "no value", changed},
		{"no operation", false, changes{{Name: sessionSetting, Op: 9, Value: new("1")}}, kerr.InvalidRequest, "9", changed},
		{"twice", false, changes{setTo(sessionSetting, "55000"), unset(sessionSetting)}, kerr.InvalidRequest, "twice", changed},
		{"equal", false, changes{setTo(sessionSetting, "2000"), setTo(heartbeatSetting, "2000")}, kerr.InvalidConfig, "must be less than", changed},
		{"at the bounds", false, changes{setTo(sessionSetting, "1000"), setTo(assignmentSetting, "15000")}, nil, "", "15000* 700* 1000*"},
		{"the default conflicts", false, changes{unset(heartbeatSetting)}, kerr.InvalidConfig, "5000 must be less than", "15000* 700* 1000*"},
		{"delete", false, changes{unset(heartbeatSetting), unset(sessionSetting), unset("consumer.nothing")}, nil, "", "15000* 5000 45000"},
		{"delete the last", false, changes{unset(assignmentSetting)}, nil, "", "0 5000 45000"},
	} {
		res := a.tryAlterGroup(group, c.dry, c.changes...)
		a.is(c.what, res.ErrorCode, c.code, res.ErrorMessage, c.says)
		listed, stored := slices.Contains(a.configuredGroups(), group), len(keys(t, st, "/config/groups/a%20b%2Fc")) > 0
		if got, own := a.groupValues(group), strings.Contains(c.then, "*"); got != c.then || listed != own || stored != own {
			t.Errorf("%s: the values are %s, want %s; listed %t, stored %t", c.what, got, c.then, listed, stored)
		}
	}
}

// The answers for Kafka's names are those of Kafka 4.4.
func describeGroupSettings(t *testing.T, a requester, _ registry.Store) {
	a.alterGroup("own", setTo(assignmentSetting, "5"))
	const static, standard = " group.consumer.assignment.interval.ms=0/STATIC_BROKER_CONFIG", " group.consumer.assignment.interval.ms=1000/DEFAULT_CONFIG"
	const brokers = kmsg.ConfigResourceTypeBroker
	for _, c := range []struct {
		kind                 kmsg.ConfigResourceType
		resource, name, want string
	}{
		{groupResource, "own", assignmentSetting, "5 INT GROUP_CONFIG consumer.assignment.interval.ms=5/GROUP_CONFIG" + static + standard},
		{groupResource, "absent", assignmentSetting, "0 INT STATIC_BROKER_CONFIG" + static + standard},
		{groupResource, "own", sessionSetting, "45000 INT DEFAULT_CONFIG group.consumer.session.timeout.ms=45000/DEFAULT_CONFIG"},
		{brokers, "1", "group.consumer.assignment.interval.ms", "0 INT STATIC_BROKER_CONFIG" + static + standard},
		{brokers, "1", "group.consumer.min.session.timeout.ms", "1000 INT STATIC_BROKER_CONFIG group.consumer.min.session.timeout.ms=1000/STATIC_BROKER_CONFIG " +
			"group.consumer.min.session.timeout.ms=45000/DEFAULT_CONFIG"},
		{brokers, "1", "group.consumer.max.heartbeat.interval.ms", "15000 INT DEFAULT_CONFIG group.consumer.max.heartbeat.interval.ms=15000/DEFAULT_CONFIG"},
		{brokers, "1", "group.consumer.assignors", "uniform,range LIST DEFAULT_CONFIG group.consumer.assignors=uniform,range/DEFAULT_CONFIG"},
		{brokers, "1", "group.consumer.migration.policy", "bidirectional STRING DEFAULT_CONFIG group.consumer.migration.policy=bidirectional/DEFAULT_CONFIG"},
	} {
		s, _ := a.setting(c.kind, c.resource, c.name)
		got := fmt.Sprintf("%s %v %v", orEmpty(s.Value), s.ConfigType, s.Source)
		for _, from := range s.ConfigSynonyms {
			got += fmt.Sprintf(" %s=%s/%v", from.Name, orEmpty(from.Value), from.Source)
		}
		if got != c.want || s.ReadOnly != (c.kind == brokers) || orEmpty(s.Documentation) == "" {
			t.Errorf("%s of %s, read-only %t:\ngot  %s\nwant %s", c.name, c.resource, s.ReadOnly, got, c.want)
		}
	}
}

func keepOtherGroupSettings(t *testing.T, a requester, st registry.Store) {
	const key = "/config/groups/dual"
	put(t, st, key, dualCommitSettings)
	a.alterGroup("dual", setTo(sessionSetting, "50000"))
	replaced := answer[*kmsg.AlterConfigsResponse](a, &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{ResourceType: groupResource,
		ResourceName: "dual", Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: heartbeatSetting, Value: new("300")}}}}}).Resources[0]
	a.is("replace", replaced.ErrorCode, nil, nil, "")
	written := keys(t, st, key)[key]
	if want := `{"version":1,"config":{"consumer.heartbeat.interval.ms":"300","offsets.dual.commit":"true"}}`; string(written.Value) != want {
		t.Errorf("got %s, want %s", written.Value, want)
	}
	a.alterGroup("dual", setTo(heartbeatSetting, "300"))
	for _, change := range []settingChange{unset(registry.GroupDualCommit), setTo(registry.GroupDualCommit, "false")} {
		res := a.tryAlterGroup("dual", false, change)
		a.is("dual commit", res.ErrorCode, kerr.InvalidConfig, res.ErrorMessage, "cannot be altered")
	}
	if now := keys(t, st, key)[key]; now.ModRevision != written.ModRevision {
		t.Errorf("the key was written again: %s", now.Value)
	}

	put(t, st, key, dualCommitSettings[:30])
	res := a.tryAlterGroup("dual", false, setTo(heartbeatSetting, "300"))
	a.is("unreadable", res.ErrorCode, kerr.InvalidConfig, res.ErrorMessage, key)
	if got := a.groupValues("dual"); got != "0 5000 45000" {
		t.Errorf("an unreadable record gives %s", got)
	}
	put(t, st, key, `{"version":1,"config":{"consumer.session.timeout.ms":"99000"}}`)
	if a.alterGroup("dual", setTo(assignmentSetting, "1")); a.groupValues("dual") != "1* 5000 60000*" {
		t.Errorf("a value beyond the bounds gives %s", a.groupValues("dual"))
	}
}

func groupSettingsNames(t *testing.T, a requester, _ registry.Store) {
	for _, name := range []string{"", "a\x00"} {
		res := a.tryAlterGroup(name, false, setTo(sessionSetting, "50000"))
		a.is("alter", res.ErrorCode, kerr.InvalidRequest, res.ErrorMessage, "group name")
		_, described := a.setting(groupResource, name, "")
		a.is("describe", described.ErrorCode, kerr.InvalidRequest, described.ErrorMessage, "group name")
	}
	req := kmsg.NewPtrDescribeConfigsRequest()
	for i := range 30 { // more than one transaction holds
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{ResourceType: groupResource,
			ResourceName: fmt.Sprint(strings.Repeat("/", 1<<15-3), i), ConfigNames: []string{sessionSetting}})
	}
	a.alterGroup(req.Resources[29].ResourceName, setTo(sessionSetting, "50000"))
	for i, res := range answer[*kmsg.DescribeConfigsResponse](a, req).Resources {
		if len(res.Configs) != 1 || (orEmpty(res.Configs[0].Value) == "50000") != (i == 29) {
			t.Fatalf("long name %d: %+v, %s", i, res.Configs, orEmpty(res.ErrorMessage))
		}
	}
}

// toldInterval returns the heartbeat interval of a member without topics. Its group is stable at
// once, and joining again changes nothing.
func toldInterval(s *socket, group string) int32 {
	s.t.Helper()
	return s.wantCode(&kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: group, MemberID: "m", RebalanceTimeoutMillis: 600_000,
		SubscribedTopicNames: []string{"absent"}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}, nil).(*kmsg.ConsumerGroupHeartbeatResponse).HeartbeatIntervalMillis
}

func TestGroupSettingsReachTheCoordinator(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, wideGroupBounds(t))
	st, here := openStore(t, d), requests(t, d)
	here.alterGroup("g", setTo(heartbeatSetting, "700"))
	coordinated(t, d, "g")
	settled(t, d, "g")
	s := dial(t, d)
	if own, other := toldInterval(s, "g"), toldInterval(s, "other"); own != 700 || other != 5000 {
		t.Errorf("the group is told %d, and another one %d", own, other)
	}
	if here.alterGroup("g", setTo(heartbeatSetting, "800")); toldInterval(s, "g") != 800 {
		t.Error("the change was answered before it applied")
	}

	cfg := wideGroupBounds(t)
	cfg.ID, cfg.Etcd.Endpoints = 2, d.EtcdEndpoints()
	there := requests(t, daemontest.Start(t, cfg))
	if got := there.configuredGroups(); !slices.Equal(got, []string{"g"}) {
		t.Errorf("a daemon that starts later lists %q", got)
	}
	becomes := func(want int32) {
		t.Helper()
		wait.For(t, func() string {
			if got := toldInterval(s, "g"); got != want {
				return fmt.Sprintf("the interval is %d, want %d", got, want)
			}
			return ""
		})
	}
	there.alterGroup("g", setTo(heartbeatSetting, "800")) // no change, and so no event to wait for
	there.alterGroup("g", setTo(heartbeatSetting, "900"))
	becomes(900)
	put(t, st, "/config/groups/g", `{"version":1,"config":{"consumer.heartbeat.interval.ms":"0"}}`)
	becomes(100)
	there.alterGroup("g", unset(heartbeatSetting))
	becomes(5000)
}

// Commits to the registry compare the revision of the key that a change of settings rewrites.
func TestDualCommitOutlastsGroupSettings(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, wideGroupBounds(t))
	st := openStore(t, d)
	create(t, st, "orders", 2, 1)
	shown(t, d, "orders")
	coordinated(t, d, "g")
	settled(t, d, "g")
	put(t, st, "/config/groups/g", dualCommitSettings)
	s, a := dial(t, d), requests(t, d)
	s.commits(0, "g", 5)
	a.alterGroup("g", setTo(sessionSetting, "50000"))
	s.commits(2, "g", 6)
	s.both(st, "g", "by version 2", 6, 6, "6")
	a.alterGroup("g", unset(sessionSetting))
	s.commits(0, "g", 7)
	s.both(st, "g", "by version 0", 7, 7, "7")
}
