package transfer_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/muster-io/muster/offsets/transfer"
)

func TestASheetIsReadByTheRightColumnOrRefused(t *testing.T) {
	const refused = -1
	for columns, want := range map[string]int64{
		"CURRENT-OFFSET,TARGET-OFFSET":  11,
		"Current offset,Reset to":       11,
		"Offset,New offset":             11,
		"Old offset,new_offset":         11,
		"Reset to,Offset":               50,
		"CURRENT-OFFSET,LOG-END-OFFSET": 50,
		"Offset,Lag":                    50,
		"Offset,Ticket":                 50,
		"CURRENT-OFFSET,OFFSET":         refused,
		"NEW-OFFSET,TARGET-OFFSET":      refused,
		"Offset,Offset (new)":           refused,
		"Offset,Offset":                 refused,
		"Current offset,Rewind to":      refused,
		"Current offset,Target":         refused,
		"IN-REGISTRY,Wanted offset":     refused,
	} {
		for _, separator := range []string{",", ";", "\t"} {
			text := strings.ReplaceAll("GROUP,TOPIC,PARTITION,"+columns+"\nbilling,orders,0,50,11\n", ",", separator)
			list, notes, err := transfer.Parse(strings.NewReader(text), "")
			if want == refused && (err == nil || !strings.Contains(err.Error(), "columns")) || want != refused && (err != nil || list[0].Offset != want) {
				t.Errorf("%q: got %v and %v, want %d", text, list, err, want)
			}
			if noted := strings.Contains(fmt.Sprint(notes), "column OFFSET"); noted != (columns == "Offset,Ticket") {
				t.Errorf("%q: notes %q", text, notes)
			}
		}
	}
	if list, _, err := transfer.Parse(strings.NewReader("TOPIC PARTITION CURRENT-OFFSET Reset to\nt 0 50 11\n"), "g"); err == nil {
		t.Errorf("an aligned table is read as %v", list)
	}
}

func TestKafkasResetOnOneLine(t *testing.T) {
	for _, text := range []string{
		"\nGROUP   TOPIC   PARTITION  NEW-OFFSET     g   t   0   5     g   t   1   7     \n",
		"TOPIC PARTITION NEW-OFFSET t 0 5 t 1 7",
	} {
		list, _, err := transfer.Parse(strings.NewReader(text), "g")
		if err != nil || len(list) != 2 || list[0].Offset != 5 || list[1].Partition != 1 || list[1].Offset != 7 {
			t.Errorf("%q: %v, %v", text, list, err)
		}
	}
	if list, _, err := transfer.Parse(strings.NewReader("TOPIC PARTITION NEW-OFFSET t 0 5 t 1"), "g"); err == nil {
		t.Errorf("a line that is cut off is read as %v", list)
	}
}

func TestAFileOfAnotherFormGetsTheAcceptedForms(t *testing.T) {
	for _, text := range []string{`{"groupid":"billing","offsets":{"orders":{"0":11}}}`, `{"orders":{"0":11}}`, "TOPIC PARTITION NEW-OFFSET\n"} {
		if _, _, err := transfer.Parse(strings.NewReader(text), "g"); err == nil || !strings.Contains(err.Error(), "CSV with [GROUP,]TOPIC,PARTITION,OFFSET") {
			t.Errorf("%s: %v", text, err)
		}
	}
}
