package etcd

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const serverModule, raftModule = "go.etcd.io/etcd/server/v3", "go.etcd.io/raft/v3"

// moduleDir returns where the source of a dependency is.
func moduleDir(t *testing.T, module string) string {
	t.Helper()
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(dir))
}

func readSource(t *testing.T, path ...string) string {
	t.Helper()
	source, err := os.ReadFile(filepath.Join(path...))
	if err != nil {
		t.Fatal(err)
	}
	return string(source)
}

// In each pattern, MESSAGE stands for the text. A pattern has the level and the fields that its hook relies on.
var hookedMessages = []struct{ text, module, file, pattern string }{
	{skipsLeadCheck, serverModule, "etcdserver/server.go", `Debug\("MESSAGE"`},
	{appliesEntries, serverModule, "etcdserver/server.go", `\) apply\((.*\n){1,6}\s*s.lg.Debug\("MESSAGE"`},
	{triggersSnapshot, serverModule, "etcdserver/server.go", `Info\(\s*"MESSAGE"`},
	{peerActive, serverModule, "etcdserver/api/rafthttp/peer_status.go", `Info\("MESSAGE", zap.String\("peer-id"`},
	{peerInactive, serverModule, "etcdserver/api/rafthttp/peer_status.go", `Warn\("MESSAGE[^"]*", zap.String\("peer-id"`},
	{streamOpened, serverModule, "etcdserver/api/rafthttp/stream.go", `Info\(\s*"MESSAGE",\s*zap.String\("stream-writer-type"[^}]*"remote-peer-id"`},
	{streamOpened, serverModule, "etcdserver/api/rafthttp/stream.go", `Info\(\s*"MESSAGE",\s*zap.String\("stream-reader-type"[^}]*"remote-peer-id"`},
	{streamLost, serverModule, "etcdserver/api/rafthttp/stream.go", `Warn\(\s*"MESSAGE",\s*zap.String\("stream-reader-type"[^}]*"remote-peer-id"`},
	{rejectsConnection, serverModule, "embed/config_logging.go", `(?s)logFunc := cfg.logger.Warn.*"remote-addr".*zap.Error\(err\).*"MESSAGEclient .*"MESSAGEpeer `},
	{commitBeyondLog, raftModule, "log.go", `Panicf\("MESSAGE`},
	{notAMember, serverModule, "etcdserver/api/membership/cluster.go", `Panic\(\s*"MESSAGE`},
	{storageVersionFailed, serverModule, "etcdserver/version/monitor.go", `Error\("MESSAGE".*zap.Error\(err\)`},
	{missingTerm, serverModule, "storage/schema/schema.go", `"MESSAGE"`},
	{readFailed, serverModule, "etcdserver/txn/txn.go", `Error\("MESSAGE", zap.Error\(err\)`},
}

func TestEtcdLogsWhatTheHooksExpect(t *testing.T) {
	t.Parallel()
	dirs := map[string]string{serverModule: moduleDir(t, serverModule), raftModule: moduleDir(t, raftModule)}
	checked := map[string]bool{}
	for _, m := range hookedMessages {
		checked[m.text] = true
		pattern := regexp.MustCompile(strings.ReplaceAll(m.pattern, "MESSAGE", regexp.QuoteMeta(m.text)))
		if !pattern.MatchString(readSource(t, dirs[m.module], m.file)) {
			t.Errorf("%s no longer logs %q as %s; adapt the hook that messages.go names", m.file, m.text, pattern)
		}
	}
	for _, match := range regexp.MustCompile(`= "(.*)"`).FindAllStringSubmatch(readSource(t, "messages.go"), -1) {
		if !checked[match[1]] {
			t.Errorf("hookedMessages lacks %q", match[1])
		}
	}
}

func TestHooksTakeTheirTextsFromOneFile(t *testing.T) {
	t.Parallel()
	files, _ := filepath.Glob("*.go") // the pattern is valid
	literal := regexp.MustCompile(`\.Message [=!]= "|strings\.\w+\(e\.Message, "`)
	for _, file := range files {
		if !strings.HasSuffix(file, "_test.go") && literal.MatchString(readSource(t, file)) {
			t.Errorf("%s compares a message of etcd with a text that is not in messages.go", file)
		}
	}
}

func TestEtcdHasThePrivateFieldsOfItsRaftLog(t *testing.T) {
	t.Parallel()
	open(t)
	if storage, transfers, err := raftInternals(shared.server.etcd.Server); storage == nil || transfers == nil {
		t.Errorf("log %v, transfers %v: %v", storage, transfers, err)
	}
	if node, err := raftNode(shared.server.etcd.Server); node == nil {
		t.Error(err)
	}
}

// The rule of etcdclient.ConfirmsRenewal needs the term from before the renewal, and a new leader that refreshes all leases.
func TestEtcdRenewsLeasesAsTheRuleExpects(t *testing.T) {
	t.Parallel()
	dir := moduleDir(t, serverModule)
	for file, pattern := range map[string]string{
		"etcdserver/api/v3rpc/lease.go":  `LeaseKeepAliveResponse{.*\s*ls.hdr.fill\(resp.Header\)\s*ttl, err := ls.le.LeaseRenew`,
		"etcdserver/api/v3rpc/header.go": `RaftTerm = h.sg.Term\(\)`,
		"etcdserver/server.go":           `s.setAppliedIndex\(e.GetIndex\(\)\)\s*s.setTerm\(e.GetTerm\(\)\)`,
		"lease/lessor.go":                `\) Promote\((.*\n){1,8}.*range le.leaseMap {\s*l.refresh\(extend\)`,
	} {
		if !regexp.MustCompile(pattern).MatchString(readSource(t, dir, file)) {
			t.Errorf("%s no longer matches %s; check the rule of etcdclient.ConfirmsRenewal", file, pattern)
		}
	}
}
