package jobcommand

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestCheck(t *testing.T) {
	t.Chdir(t.TempDir())
	const accepted = "<nil>"
	want := func(program, text string) {
		t.Helper()
		if got := fmt.Sprint(Check(program)); !strings.Contains(got, text) {
			content, _ := os.ReadFile(program)
			t.Errorf("%s with %.40q: got %s, want %s", program, content, got, text)
		}
	}
	files := map[string]string{
		"#!/bin/sh\n":                   accepted,
		"#! /bin/sh -e\n":               accepted,
		"#!/usr/bin/env sh\n":           accepted,
		"#!/usr/bin/env -S sh -e\n":     accepted,
		"#!/missing/python\n":           `interpreter "/missing/python"`,
		"#!/usr/bin/env missing-ruby\n": `interpreter "missing-ruby"`,
		"#!/bin/sh\r\necho\r\n":         "CRLF",
		"#!/usr/bin/env sh\r\necho\r\n": "CRLF",
		"\xef\xbb\xbf#!/bin/sh\necho\n": "byte order mark",
		"\xff\xfe#\x00!\x00/\x00b\x00":  "byte order mark",
		"\n#!/bin/sh\n":                 "first line",
		"#!\n":                          "first line",
		"":                              "is empty",
	}
	if shell, _ := os.ReadFile("/bin/sh"); bytes.Contains(shell, []byte("/ld-")) { // not on macOS
		files[strings.Replace(string(shell), "/ld-", "/no-", 1)] = "built for another system"
	}
	for content, text := range files {
		if err := os.WriteFile("send-mail", []byte(content), 0o700); err != nil {
			t.Fatal(err)
		}
		want("./send-mail", text)
	}
	want("sh", accepted)
	want("send-mail", "put ./ before")
	want("./send-mail --live", "no shell")
	want("./", "is a directory")
	if err := os.Chmod("send-mail", 0o600); err != nil {
		t.Fatal(err)
	}
	want("./send-mail", "chmod +x")
}
