package procs

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"example.com/tenure/internal/input"
)

// LastLines returns the end of a process's log for an error message, indented and with control
// characters escaped. It returns "" if the log is empty or unreadable.
func LastLines(path string) string {
	const maxLines, maxBytes = 20, 8 << 10
	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer file.Close()
	_, _ = file.Seek(-maxBytes, io.SeekEnd) // a shorter file is read from its start
	text, _ := io.ReadAll(io.LimitReader(file, maxBytes))
	lines := slices.Collect(strings.Lines(string(text)))
	var b strings.Builder
	for _, line := range lines[max(0, len(lines)-maxLines):] {
		line = strings.ReplaceAll(strings.TrimRight(line, "\r\n"), "\t", "    ")
		fmt.Fprintf(&b, "  | %s\n", input.Escape(line))
	}
	return b.String()
}
