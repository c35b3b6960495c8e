package procs

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func numbered(format string, n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, format+"\n", i)
	}
	return b.String()
}

func TestLastLinesHaveTheCauseOnce(t *testing.T) {
	var help strings.Builder
	flags := flag.NewFlagSet("shop", flag.ContinueOnError)
	flags.SetOutput(&help)
	flags.Bool("v", false, "verbose")
	for i := range 60 {
		flags.String(fmt.Sprint("option-", i), "", "two\nlines")
	}
	unknown := flags.Parse([]string{"-nothing"})
	before, stack := numbered("loading part %d", 50), numbered("\t/src/main.go:%d", 2000)
	for name, c := range map[string]struct {
		log, cause string
		lines      int
	}{
		"an unknown flag":     {help.String(), unknown.Error(), 2},
		"another help text":   {"shop: --db is required\n\nUsage:\n" + numbered("  --option-%d  text", 60), "--db is required", 22},
		"a panic":             {before + "panic: no index\n\ngoroutine 1 [running]:\npanic({0x1})\n" + stack, "panic: no index", 22},
		"an exception":        {before + "TypeError: no index\n" + stack, "TypeError: no index", 22},
		"an error at the end": {before + "cannot connect", "cannot connect", 20},
		"a crash loop":        {numbered("2026/01/02 10:00:0%d no index", 5), "no index", 1},
		"control characters":  {"\x1b[2J\r\n", `\x1b[2J`, 1},
	} {
		path := filepath.Join(t.TempDir(), "log")
		if err := os.WriteFile(path, []byte(c.log), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := LastLines(path); strings.Count(got, c.cause) != 1 || strings.Count(got, "\n") != c.lines {
			t.Errorf("%s: want %q once in %d lines, got:\n%s", name, c.cause, c.lines, got)
		}
	}
}
