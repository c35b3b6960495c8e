package main

import (
	"strings"
	"testing"
)

func TestProgramName(t *testing.T) {
	for command, want := range map[string]string{
		"./shop --port {port}":                              "shop",
		"env TOKEN=a/b /usr/bin/python3.11 -u jobs/cron.py": "cron.py",
		"java -jar app.jar":                                 "app.jar",
		"sh -c script secret":                               "",
	} {
		if got := programName(strings.Fields(command)); got != want {
			t.Errorf("%s: got %q, want %q", command, got, want)
		}
	}
}
