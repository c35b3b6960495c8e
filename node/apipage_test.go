package node_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"example.com/tenure/node"
)

// The commands of docs/reference/http-api.md, in one shell and in order, answer what stands behind them.
func TestAPIPage(t *testing.T) {
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("curl is not installed")
	}
	// The shell starts before the parallel tests do. Between fork and exec it holds this
	// process's listeners, so a node that restarted meanwhile would find its port in use.
	running, kill := context.WithCancel(t.Context())
	defer kill()
	var got strings.Builder
	shell := exec.CommandContext(running, "bash", "-c", `eval "$(cat)"`)
	shell.Env, shell.Stdout = append(os.Environ(), "watch="+t.TempDir()+"/watch"), &got
	commands, err := shell.StdinPipe()
	if err == nil {
		err = shell.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Parallel()
	page, err := os.ReadFile("../docs/reference/http-api.md")
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(page), "A=127.0.0.1:7400\n```\n") // the cluster is this test's own
	text, _, _ = strings.Cut(text, "\n## Request format")
	c := newClusterWith(t, 3, func(cfg *node.Config) { cfg.ElectionTimeout = 2 * time.Second }) // n1 leads throughout
	context.AfterFunc(within(t, time.Minute), kill)
	c.handOver("n1")

	var script, want strings.Builder
	for _, block := range regexp.MustCompile("(?s)\n```(json|text)?\n(.*?)\n?```").FindAllStringSubmatch(text, -1) {
		command, watches := strings.CutPrefix(block[2], "curl -sN")
		switch {
		case block[1] != "":
			want.WriteString(block[2] + "\n")
		case watches: // since the start of the page
			script.WriteString("until grep -q released.*tenant-2 $watch; do sleep 0.05; done; sed '$d' $watch\n")
			before := script.String()
			script.Reset()
			script.WriteString("curl -sN" + command + " >$watch & trap 'kill $!' EXIT\nuntil grep -q id: $watch; do sleep 0.05; done\n" + before)
		default:
			script.WriteString(block[2] + "\n")
		}
	}
	_, err = fmt.Fprintf(commands, "A=%s\n%s", c.nodes["n1"].Addr(), &script)
	if err := errors.Join(err, commands.Close(), shell.Wait()); err != nil {
		t.Fatal(err)
	}
	answers, documented := strings.Split(got.String(), "\n"), strings.Split(want.String(), "\n")
	for i := range min(len(answers), len(documented)) {
		if withoutChance(answers[i]) != withoutChance(documented[i]) {
			t.Fatalf("answer %d is\n%s\nnot\n%s", i+1, answers[i], documented[i])
		}
	}
	if len(answers) != len(documented) {
		t.Errorf("there are %d lines of answers, and %d in the document", len(answers), len(documented))
	}
}

// withoutChance is an answer without what clocks, random numbers and elections decide.
func withoutChance(answer string) string {
	answer = regexp.MustCompile(`[0-9a-f]{16,}|\d+(\.\d+)?m?s?`).ReplaceAllString(answer, "0")
	return regexp.MustCompile(`"(leader|reachable)":(true|false)|"version":"[^"]*"|,"key_quota":0|,"unprobed":true`).ReplaceAllString(answer, "")
}
