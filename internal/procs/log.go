package procs

import (
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"example.com/tenure/internal/input"
)

const (
	shownLines    = 20
	searchedBytes = 1 << 20
)

var (
	// flagList matches the descriptions of flags that package flag prints after an error.
	flagList = regexp.MustCompile(`(?m)^  -\S+( .*)?(\t.*\n|\n {4}\t.*\n)( {4}\t.*\n)*`)
	// headline matches the errors that a long text follows, such as a stack trace or a program's help.
	headline  = regexp.MustCompile(`(?i)^(panic:|fatal\b|[\w.]*(error|exception)[: ]|flag (provided|needs)|bad flag|(invalid|unknown) )`)
	helpStart = regexp.MustCompile(`(?i)^usage\b`)
	timestamp = regexp.MustCompile(`^\d{4}[/-][\d/:.,TZ+-]+( \d\d:[\d:.,]+)?`)
)

// LastLines returns the end of a process's log for an error message, indented and with control
// characters escaped. If a stack trace or a help text has displaced the error, the result starts
// with that error. It returns "" if the log is empty or unreadable.
func LastLines(path string) string {
	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer file.Close()
	_, _ = file.Seek(-searchedBytes, io.SeekEnd) // a shorter file is read from its start
	text, _ := io.ReadAll(io.LimitReader(file, searchedBytes))
	lines := distinctLines(flagList.ReplaceAllString(string(text), ""))
	first := max(0, len(lines)-shownLines)
	shown := lines[first:]
	if cause := lastCause(lines[:min(first+1, len(lines))]); cause >= 0 && cause < first {
		shown = append([]string{lines[cause], "..."}, shown...)
	}
	var b strings.Builder
	for _, line := range shown {
		fmt.Fprintf(&b, "  | %.2000s\n", input.Escape(strings.ReplaceAll(line, "\t", "    ")))
	}
	return b.String()
}

// distinctLines omits empty lines, and keeps only the last of the lines that differ only in their
// time. A process in a crash loop prints the same error at each start.
func distinctLines(text string) (lines []string) {
	seen := make(map[string]bool)
	for _, line := range slices.Backward(strings.Split(text, "\n")) {
		line = strings.TrimRight(line, "\r")
		message := timestamp.ReplaceAllString(line, "")
		if line != "" && !seen[message] {
			lines = append(lines, line)
		}
		seen[message] = true
	}
	slices.Reverse(lines)
	return lines
}

// lastCause returns the index of the last line that is a headline or precedes a help text, or -1.
func lastCause(lines []string) int {
	for i, line := range slices.Backward(lines) {
		if helpStart.MatchString(line) {
			return i - 1
		}
		if headline.MatchString(line) {
			return i
		}
	}
	return -1
}
