package maintenance

import (
	"bytes"
	"encoding/json"
	"errors"
	"testing"

	"qserver/e2e/support/golden"
	"qserver/storage"
	"qserver/storage/offline"
)

func TestCheckOutput(t *testing.T) {
	report := offline.CheckReport{
		Queues: []storage.QueueStats{
			{Name: "bill", Items: 1, Delayed: 1, Bytes: 12},
			{Name: "mail\xff\x1b[31m", Items: 3_000_000, Ready: 2_999_990, Reserved: 10, Dead: 7, Bytes: 729_000_000},
		},
		Records: 12, TreeRows: 3_000_001, CutFrames: 1,
		Problems: []offline.Problem{
			{File: "d/0000000000000003.ulog", Offset: 4096, What: "sum of the frame with LSN 17 is wrong", Messages: 4, Repair: "qserver repair d"},
			{File: "d/tree.db", Offset: -1, What: "the file is cut short", Messages: -1},
		},
	}
	var text bytes.Buffer
	if err := writeCheck(&text, report); err != nil {
		t.Fatal(err)
	}
	golden.Equal(t, "check.txt", text.Bytes())

	text.Reset()
	out := json.NewEncoder(&text)
	out.SetIndent("", "  ")
	if err := out.Encode(newCheckJSON(report)); err != nil {
		t.Fatal(err)
	}
	golden.Equal(t, "check.json", text.Bytes())

	text.Reset()
	if err := writeCheck(&text, offline.CheckReport{}); err != nil {
		t.Fatal(err)
	}
	golden.Equal(t, "check-empty.txt", text.Bytes())
}

func TestRepairOutput(t *testing.T) {
	var text bytes.Buffer
	for _, report := range []offline.RepairReport{
		{},
		{Kept: []string{"d/0000000000000003.ulog.damaged"}, Intact: 96, Missing: []string{"LSN 17 to 20 (4 records) of 0000000000000003.ulog"}},
	} {
		if err := errors.Join(writeLosses(&text, report.Missing), writeRepair(&text, report)); err != nil {
			t.Fatal(err)
		}
	}
	golden.Equal(t, "repair.txt", text.Bytes())
}
