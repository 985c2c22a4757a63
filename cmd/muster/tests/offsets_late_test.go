//go:build integration

package tests

import (
	"testing"
)

func TestLateImportSaysWhatItSkips(t *testing.T) {
	st := takeLive(t)
	filled(t, st, "late", 5, 5, 5)
	t.Cleanup(func() { groupGone(t, "forgotten") })
	const file = "/consumers/forgotten/offsets/late/0:3\n/consumers/forgotten/offsets/late/1:100\n"
	offsetsSay(t, 0, file, "import - --out-of-range earliest --dry-run", "group forgotten skips 3 records of late", "--to-earliest",
		"group forgotten gets no offset of late:2", "set to the latest offset skips")
	offsetsSay(t, 0, file, "import - --out-of-range latest --dry-run -o json", `"skips": 3`, `"skips": 5`)
	offsetsSay(t, 2, file, "import - --to-earliest --clamp", "want one of")
	const ofFormerTopic = `{"version":1,"offsets":[{"group":"forgotten","topic":"late","partition":0,"offset":3,"leader_epoch":0,"topic_id":"6f1b5c3e-0000-4000-8000-000000000001"}]}`
	offsetsSay(t, 0, ofFormerTopic, "import - --dry-run", "skips 3 records of late, which has another id", "--to-earliest")

	// The old consumer would start at the end of partition 2, for which the source has no offset.
	if out := offsetsSay(t, 0, file, "import - --to-earliest"); out != "3 offsets written, 0 unchanged, 0 kept, 0 skipped\n" {
		t.Error(out)
	}
	offsetsSay(t, 0, "", "export forgotten", "1-0:0\n", "1-1:0\n", "1-2:0\n")

	// A second run leaves a group that has begun where it is.
	offsetsSay(t, 0, "", "reset forgotten --to-offset 2 --execute")
	offsetsSay(t, 0, file, "import - --to-earliest", "0 offsets written", "3 kept")
	offsetsSay(t, 0, file, "import - --out-of-range earliest --dry-run", "skips 1 record of late")
	offsetsSay(t, 0, file, "import - --to-earliest --backwards", "3 offsets written")
}

func TestImportListsCreatedTopics(t *testing.T) {
	takeLive(t)
	const file, command = "/consumers/maker/offsets/made/1:250\n", "import - --create-missing --to-earliest"
	t.Cleanup(func() { groupGone(t, "maker") })
	offsetsSay(t, 0, file, command+" --dry-run", "topic made would be created with 2 partitions")
	offsetsSay(t, 0, file, command+" --dry-run -o json", `"created_partitions": 2`)
	offsetsSay(t, 0, file, command, "topic made created with 2 partitions", "2 offsets written")
	must(t, "", "topics", "delete", "made")
}
