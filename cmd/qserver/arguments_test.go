package main

import (
	"errors"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func (w *workTrial) processList() {
	url := "qserver://ann:s3cret@" + w.server.Addr
	w.worker = harness.SpawnGroup(w.T, exec.Command(harness.Binary(w), "work", w.queue, "-url", url, "--", "sh"))
	w.awaitOutput("worker starting")

	listed, err := exec.Command("ps", "-ww", "-o", "args=", "-p", strconv.Itoa(w.worker.Pid)).Output()
	if err != nil {
		w.Fatal(err)
	}
	if want := "-url qserver://ann:******@" + w.server.Addr; !strings.Contains(string(listed), want) {
		w.Errorf("ps shows %q, want %q in it", listed, want)
	}

	w.put(`echo "the job has $QSERVER_URL"`)
	w.awaitOutput("the job has " + url)
}

func TestArgumentsShowNoPassword(t *testing.T) {
	defer func(args []string) { os.Args = args }(os.Args)
	for argument, want := range map[string]string{
		"ann:s3/c?@t@tcp(db:3306)/shop":       "ann:*******@tcp(db:3306)/shop",
		"-database=ann:/s3@unix(/run/s)/shop": "-database=ann:***@unix(/run/s)/shop",
		"mysql://ann:s3cret@tcp(db)/shop":     "mysql://ann:******@tcp(db)/shop",
		"postgres://ann@db:s3cret@db/shop":    "postgres://ann@db:******@db/shop",
		"postgres://ann@db:5432/shop":         "postgres://ann@db:5432/shop",
	} {
		shown := strings.Clone(argument) // a constant's memory is read-only
		os.Args = []string{shown}
		if maskArguments(); shown != want || os.Args[0] != argument {
			t.Errorf("%s is shown as %s and passed as %s, want it shown as %s", argument, shown, os.Args[0], want)
		}
	}
}

func TestRejectedValueShowsNoPassword(t *testing.T) {
	for text, want := range map[string]string{
		`invalid value "ann:s3cret@q1:1978" for flag -admin`: `invalid value "ann:xxxxx@q1:1978" for flag -admin`,
		`QSERVER_ADMIN is "https://ann:s3 cr\"et@q1": bad`:   `QSERVER_ADMIN is "https://ann:xxxxx@q1": bad`,
		`invalid value "mysql://db/shop?password=s3cret": x`: `invalid value "mysql://db/shop?password=xxxxx": x`,
		`invalid value "mysql+pymysql://ann:s3 cret@db"`:     `invalid value "mysql+pymysql://ann:xxxxx@db"`,
		`invalid value "ann:/s3cret@tcp(db:3306)/shop"`:      `invalid value "ann:xxxxx@tcp(db:3306)/shop"`,
		`unexpected argument "ann:s3cret@q1"`:                `unexpected argument "ann:xxxxx@q1"`,
		`invalid value "q1:1978": write to ann@example.com`:  `invalid value "q1:1978": write to ann@example.com`,
		`no job has the key "welcome:ann@example.com"`:       `no job has the key "welcome:ann@example.com"`,
	} {
		if got := maskPasswords(errors.New(text)); got != want {
			t.Errorf("the error %s is printed as %s, want %s", text, got, want)
		}
	}
}
