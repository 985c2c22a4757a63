//go:build integration

package tests

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/zktest"
)

// The audit stores the name of the host, so these archives were written under unshare -u, on a host named example.
var releaseBa9f04ac = newArchivedRelease("ba9f04ac")

// TestReleasedCopiesAndMoves goes on with a cut-over whose groups have copies in Kafka, and recorded moves.
func TestReleasedCopiesAndMoves(t *testing.T) {
	a := releaseBa9f04ac.unpack(t, "copies", (*archived).writeCopies)
	old := a.serveCutover(daemontest.Address(t))
	etcd, kafka := " --etcd-endpoints "+a.etcd, a.kafkaClient()

	// The command has the copier compare all groups first, so it would also show a move that is recorded twice.
	moves := parse[[]releasedMove](t, mustCall(t, 1, "cutover verify -o json"+etcd))
	// The release has overlooked that the offset of this group is still past the end of the log.
	overlooked := func(m releasedMove) bool { return m.Group == "beyond" && m.Possible }
	known := slices.DeleteFunc(slices.Clone(moves), overlooked)
	if recorded := parse[[]releasedMove](t, a.readFile("moves.json")); !reflect.DeepEqual(known, recorded) {
		t.Errorf("the moves are\n%+v\nand the release has shown\n%+v", known, recorded)
	}
	a.wantMoves(moves,
		"ahead: zookeeper to muster, intact []",
		"ahead: muster to kafka, unknown [{orders 0 3 8 larger-offset}]", // it is only possible so far
		"arrived: zookeeper to muster, intact []",
		"arrived: muster to kafka, intact []",
		"beyond: zookeeper to muster, gap [{orders 0 15 0 outside-log}]",
		"beyond: muster to kafka, gap [{orders 0 15 -1 outside-log}]",
		"copied: zookeeper to muster, intact []",
		"migrated: zookeeper to muster, intact []",
		"returned: zookeeper to muster, intact []",
		"returned: muster to zookeeper, intact []")
	mustCall(t, 1, "cutover verify"+etcd) // The copier replaces the marks that two passes have found unchanged.
	for group, want := range map[string]string{
		"copied":   "5 muster-copy:CLUSTER:5",
		"ahead":    "8",
		"migrated": "3 muster:3",
		"arrived":  "7",
		"beyond":   "15 muster-copy:CLUSTER:15",
		"returned": "-1",
	} {
		a.awaitOffset(kafka, group, want)
	}
	a.awaitOffset(upstreamtest.Client(t, []string{a.address}, namingTopics), "migrated", "3") // the daemon hides the mark of a lasting offset

	// A copy counts as no commit, and follows its key down. Another offset in Kafka does neither.
	for group, counts := range map[string]bool{"copied": false, "ahead": true} {
		_, out, _ := call(t, strings.Fields("offsets export "+group+" --store topic"+etcd)...)
		if strings.Contains(out, "/orders/") != counts {
			t.Errorf("the commits of group %s in Kafka are %q", group, out)
		}
		mustCall(t, 0, "offsets reset "+group+" --to-offset 1 --store registry --execute"+etcd)
	}
	a.awaitOffset(kafka, "copied", "1 muster-copy:CLUSTER:1")
	a.awaitOffset(kafka, "ahead", "8")

	old.Must(zktest.Delete("/old/consumers/returned/ids", -1)) // the stand-in cannot replace a node in one multi
	mustCall(t, 0, "cutover take returned"+etcd)
	a.awaitOffset(kafka, "returned", "5 muster-copy:CLUSTER:5")
	a.wantMoves(parse[[]releasedMove](t, mustCall(t, 0, "cutover verify returned -o json"+etcd)),
		"returned: zookeeper to muster, intact []",
		"returned: muster to zookeeper, intact []",
		"returned: zookeeper to muster, intact []")
}

// The findings of a cut-over that the release began can be accepted, one by one.
func TestAcceptEndsOneFinding(t *testing.T) {
	a := releaseBa9f04ac.unpack(t, "copies", (*archived).writeCopies)
	a.serveCutover(daemontest.Address(t))
	etcd := " --etcd-endpoints " + a.etcd
	const accept = "cutover accept --finding may-have-skipped"
	out := mustCall(t, 1, "cutover verify --exceptions"+etcd, "muster "+accept+" beyond", "outside-log means that", "7 intact")
	if strings.Contains(out, "arrived") {
		t.Errorf("an intact move is among the exceptions:\n%s", out)
	}
	mustCall(t, 1, "cutover finish --exceptions"+etcd, "group beyond may have skipped records", "copied, migrated", "has never run at Kafka")

	for words, says := range map[string]string{
		accept:                                "want the groups' names",
		"cutover accept --finding all beyond": "want one of bypassed",
		"cutover accept --finding short-retention beyond":             "name none",
		"cutover accept --reason why beyond":                          "want either --finding or --former-topic",
		"cutover accept --former-topic a/b beyond":                    "--former-topic",
		accept + " --reason " + strings.Repeat("x", 1001) + " beyond": "the limit is 1000",
	} {
		mustCall(t, 2, words+etcd, says)
	}
	mustCall(t, 1, accept+" beyond copied"+etcd, "group copied: no such finding")
	mustCall(t, 1, accept+" --move 2027-01-01T00:00:00.000Z beyond"+etcd, "no such move")
	mustCall(t, 1, "cutover verify"+etcd) // A refused command has accepted nothing.

	mustCall(t, 0, accept+" --reason replayed --match *"+etcd, "accepted: group beyond")
	mustCall(t, 1, "cutover verify"+etcd, "beyond: accepted", "1 of them accepted", "--finding offset-outside-log beyond")
	mustCall(t, 0, "cutover accept --finding offset-outside-log beyond"+etcd)
	mustCall(t, 0, "cutover verify"+etcd, "2 of them accepted")
	mustCall(t, 0, "cutover accept"+etcd, "beyond", "replayed")
	mustCall(t, 1, "cutover finish"+etcd, "group ahead has another client's offsets", "an operator has accepted 2 findings")
	mustCall(t, 0, accept+" --undo beyond"+etcd, "no longer accepted")
	mustCall(t, 1, "cutover verify"+etcd)

	mustCall(t, 0, "cutover accept --former-topic orders beyond"+etcd, "no longer reads topic orders")
	mustCall(t, 0, "cutover verify"+etcd, "0 with a gap")
}

// A releasedMove has the fields of muster cutover verify under the names that the release has for them.
type releasedMove struct {
	Group, From, To, Result string
	Time                    time.Time
	Revision, Partitions    int64
	Possible                bool
	Causes                  map[string]int
	Ranges                  []struct {
		Topic               string
		Partition, From, To int64
		Cause               string
	}
}

func (a *archived) wantMoves(moves []releasedMove, want ...string) {
	a.Helper()
	var got []string
	for _, m := range moves {
		got = append(got, fmt.Sprintf("%s: %s to %s, %s %v", m.Group, m.From, m.To, m.Result, m.Ranges))
	}
	if !slices.Equal(got, want) {
		a.Errorf("the moves are:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func (a *archived) commitInKafka(kafka *kgo.Client, group string, offset int64) {
	res, err := (&kmsg.OffsetCommitRequest{Group: group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "orders",
		Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset, LeaderEpoch: -1}}}}}).RequestWith(a.ctx, kafka)
	a.must(err)
	a.must(kerr.ErrorForCode(res.Topics[0].Partitions[0].ErrorCode))
}

func (a *archived) writeCopies() {
	old, kafka := a.serveCutover("127.0.0.1:9493"), a.kafkaClient()
	a.record("cluster-id", "registry get /cluster/id")
	a.run("topics create orders --config retention.ms=-1", "")
	a.run("produce orders", strings.Repeat("record\n", 10))
	for group, offset := range map[string]string{"copied": "3", "ahead": "3", "migrated": "3", "arrived": "3", "returned": "3", "beyond": "15"} {
		setOld(old, "/consumers/"+group+"/offsets/orders/0", offset)
	}
	a.commitInKafka(kafka, "ahead", 8)
	a.run("cutover take copied ahead migrated arrived returned beyond", "")
	for _, group := range []string{"copied", "returned"} {
		a.run("offsets reset "+group+" --to-offset 5 --store registry --execute", "")
		a.awaitOffset(kafka, group, "5 muster-copy:CLUSTER:5")
	}
	a.run("cutover return returned", "")
	a.awaitOffset(kafka, "returned", "-1")
	a.run("offsets migrate migrated", "")
	a.awaitOffset(kafka, "migrated", "3 muster:3")
	a.run("cutover verify arrived", "") // the copier must have seen the copy before a client of Kafka replaces it
	a.commitInKafka(kafka, "arrived", 7)
	a.record("moves.json", "cutover verify -o json")
}

// TestReleasedProfiles uses the profiles of users. Their certificates, like those of TestReleasedRotation,
// last until December 2036, which is the longest that the release allows.
func TestReleasedProfiles(t *testing.T) {
	a := releaseBa9f04ac.unpack(t, "profiles", (*archived).writeProfiles)
	a.serveNode()
	a.checkProfileList()
	a.checkRights("")
	a.checkRevoked()

	// A renewal keeps the id that the release has given the profile, and a revocation ends both files.
	a.copyProfiles("released", "crawler")
	mustCall(t, 0, "profiles renew crawler --dir "+a.dir+a.profile("admin"))
	for _, name := range []string{"crawler", "released/crawler"} {
		mustCall(t, 0, "topics list"+a.profile(name), "orders")
	}
	mustCall(t, 0, "profiles revoke crawler"+a.profile("admin"))
	for _, name := range []string{"crawler", "released/crawler"} {
		awaitRevoked(t, "topics list"+a.profile(name))
	}
}

// checkProfileList requires the names, rights and ends that the release has listed.
func (a *archived) checkProfileList() {
	a.Helper()
	type profile struct{ Name, Rights, Expires string }
	got := parse[[]profile](a.T, mustCall(a, 0, "profiles list -o json"+a.profile("admin")))
	want := parse[[]profile](a.T, a.readFile("profiles.json"))
	if len(want) != len(releasedUsers) || !slices.Equal(got, want) {
		a.Errorf("the profiles are %v, want %v", got, want)
	}
}

// releasedUsers are those whose profiles are valid.
var releasedUsers = []string{"ann", "auditor", "crawler", "reissued"}

// checkRights tries what each user's profile in a folder may do, and what it may not.
func (a *archived) checkRights(folder string) {
	a.Helper()
	const commit = " --topic orders --to-earliest --store registry --execute"
	for _, c := range []struct {
		user, command string
		status        int
		prints        string
	}{
		{"ann", "produce secret", 0, ""},
		{"ann", "offsets reset other" + commit, 0, ""},
		{"auditor", "offsets export other --store registry", 0, "/orders/1-0:0\n"},
		{"auditor", "offsets reset other" + commit, 1, "viewer"},
		{"crawler", "consume orders --from-beginning -e", 0, "first\nsecond\n"},
		{"crawler", "offsets reset crawl" + commit, 0, ""},
		{"crawler", "offsets reset other" + commit, 1, `lacks the right read on group "other"`},
		{"crawler", "consume secret -g crawl --set zookeeper.session.timeout.ms=30000", 1, `lacks the right read on topic "secret"`},
		{"crawler", "produce orders", 1, "AUTHORIZATION"},
		{"reissued", "consume orders --from-beginning -e", 0, "first\nsecond\n"},
	} {
		mustCall(a, c.status, c.command+a.profile(folder+c.user), c.prints)
	}
}

// checkRevoked tries the revoked files. One of their users has got another profile since.
func (a *archived) checkRevoked() {
	a.Helper()
	for _, user := range []string{"lost", "reissued"} {
		mustCall(a, 1, "consume orders -e"+a.profile("revoked/"+user), "has been revoked")
	}
}

func (a *archived) copyProfiles(folder string, names ...string) {
	a.must(os.Mkdir(filepath.Join(a.dir, folder), 0o700))
	for _, name := range names {
		write(a, filepath.Join(a.dir, folder, name+".profile"), a.readFile(name+".profile"))
	}
}

// longestValidity has the flags with which the release signs certificates. The folder is relative, because the audit stores it.
const longestValidity = " --valid-for 3650d --dir ."

func (a *archived) writeProfiles() {
	a.Chdir(a.dir)
	a.run("cluster init 127.0.0.1 --name prod"+longestValidity, "")
	a.serveNode()
	admin := a.profile("admin")
	for _, topic := range []string{"orders", "secret"} {
		a.run("topics create "+topic+" --config retention.ms=-1"+admin, "")
	}
	a.run("produce orders"+admin, "first\nsecond\n")
	for _, user := range []string{"ann --super", "auditor --viewer", "crawler", "lost", "reissued"} {
		a.run("profiles create "+user+longestValidity+admin, "")
	}
	a.run("acls create --user crawler --user lost --user reissued --operation read --group crawl --topic orders"+admin, "")
	a.copyProfiles("revoked", "lost", "reissued")
	for _, user := range []string{"lost", "reissued"} {
		a.run("consume orders --from-beginning -e"+a.profile("revoked/"+user), "", "second")
		a.run("profiles revoke "+user+admin, "")
	}
	a.run("profiles create reissued"+longestValidity+admin, "")
	a.record("profiles.json", "profiles list -o json"+admin)
}

// TestReleasedRotation finishes a rotation of the CAs that the release has left after stage 2. The node
// then has a certificate from the old CA, and there are profiles from the old CAs and from the new ones.
func TestReleasedRotation(t *testing.T) {
	a := releaseBa9f04ac.unpack(t, "rotation", (*archived).writeRotation)
	everybody := append([]string{"admin", "viewer"}, releasedUsers...)
	a.copyProfiles("stage2", everybody...)
	newCAs := map[string]string{}
	for _, file := range []string{"ca.pem", "viewer-ca.pem", "profile-ca.pem"} {
		both := a.fingerprints(file)
		if len(both) != 2 {
			t.Fatalf("%s has %d CAs, want the new one and the old one", file, len(both))
		}
		newCAs[file] = both[0]
	}
	a.serveNode()
	for _, name := range everybody {
		mustCall(t, 0, "topics list"+a.profile("old/"+name), "orders")
		mustCall(t, 0, "topics list"+a.profile(name), "orders")
	}
	a.checkRevoked()
	// That release has deleted the old keys.
	copied := t.TempDir()
	for name, text := range filesBelow(t, a.dir) {
		if !strings.Contains(name, "/") || filepath.Dir(name) == "127.0.0.1" {
			a.must(os.MkdirAll(filepath.Join(copied, filepath.Dir(name)), 0o700))
			write(t, filepath.Join(copied, name), text)
		}
	}
	mustCall(t, 0, "cluster renew --dir "+copied, "the new CA has signed them", "are being replaced")

	// The flag spares the wait for members with old profiles, of which none runs.
	rotate := "cluster rotate-ca --cut-off --dir " + a.dir + a.profile("admin")
	mustCall(t, 0, rotate, "stage 3 of 5")
	a.restartNode() // a running daemon would take 5 s to notice its new certificate
	mustCall(t, 0, rotate, "stage 4 of 5")
	mustCall(t, 1, rotate, "daemon 1 does not use the files of stage 4")
	a.restartNode()
	mustCall(t, 0, rotate, "stage 5 of 5", "super users: ann\n")

	for file, want := range newCAs {
		for _, name := range []string{file, "127.0.0.1/" + file} {
			if got := a.fingerprints(name); !slices.Equal(got, []string{want}) {
				t.Errorf("%s has the CAs %s, want only %s, which the release has created", name, got, want)
			}
		}
	}
	for _, name := range everybody {
		mustCall(t, 1, "topics list --etcd-cacert "+a.dir+"/ca.pem"+a.profile("old/"+name), "refuses the TLS client certificate")
		mustCall(t, 0, "topics list"+a.profile("stage2/"+name), "orders")
	}
	a.checkProfileList()
	a.checkRights("")
	mustCall(t, 0, "cluster renew --dir "+a.dir)
}

func (a *archived) restartNode() {
	a.kill()
	a.serveNode()
}

// fingerprints names the certificates of a file, in their order.
func (a *archived) fingerprints(file string) (list []string) {
	_, certificates, err := pemfile.Authorities("", filepath.Join(a.dir, file))
	a.must(err)
	for _, c := range certificates {
		list = append(list, pemfile.Fingerprint(c))
	}
	return list
}

func (a *archived) writeRotation() {
	a.writeProfiles()
	a.copyProfiles("old", append([]string{"admin", "viewer"}, releasedUsers...)...)
	a.run("cluster rotate-ca"+longestValidity+a.profile("admin"), "", "stage 1 of 5")
	a.restartNode()
	a.run("cluster rotate-ca"+longestValidity+a.profile("admin"), "", "stage 2 of 5")
}
