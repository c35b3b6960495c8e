package fleet

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
)

const (
	pollTime   = 10 * time.Millisecond
	soleKey    = "work"  // of a pattern without a group, and of jobs
	maxLine    = 1 << 20 // bytes; a longer line is ignored
	maxQuote   = 200     // bytes of a line that the history keeps
	maxEntries = 250_000 // lines of jobs, or keys. Each takes about 2.5 kB when the run is checked.
	bufferSize = 4096    // of C's stdio. A program that writes as much at a time may stop in mid-line.
)

// A follower reads the replicas' logs, and records the lines that show work. It is safe for concurrent use.
type follower struct {
	pattern  *regexp.Regexp
	done     *regexp.Regexp // nil unless lines show the ends of jobs
	ofJobs   bool           // the group is a job's ID, and not a key
	overflow func()         // is called when the lines exceed maxEntries
	rec      *recorder

	mu       sync.Mutex
	tails    map[string]*tail // by replica
	byKey    map[string]*progress
	jobLines int
	begun    map[string]bool // the first jobs, by replica and ID
	ends     int             // of these jobs
	gaps     []time.Duration // between a key's batches, since the last measurement began
	running  bool            // The job that started last has not ended.
	length   time.Duration   // This is the length of the last job that ended before another one started.

	shortest, longest time.Duration // These are the extremes of length.
}

// A tail is the position in one log.
type tail struct {
	path    string
	offset  int64
	polled  time.Duration // the next lines are written after this
	partial []byte
	torn    bool // another stream may continue the current line, so it is ignored
}

// A progress is what the lines have shown of one key. Lines that arrive together are one batch.
type progress struct {
	last           history.Event
	seen           map[string]time.Duration // by replica: a time before its last line
	lines, batches int
}

// begin follows a log from its end, so that no line of a killed process joins one of the next.
func (f *follower) begin(r Replica) {
	f.mu.Lock()
	defer f.mu.Unlock()
	next := &tail{path: r.Log, polled: f.rec.now()}
	if old := f.tails[r.Name]; old != nil {
		f.scan(r.Name, old)
		next.offset = old.offset
	}
	f.tails[r.Name] = next
}

func (f *follower) follow(ctx context.Context) {
	for nemesis.Sleep(ctx, pollTime) {
		f.poll()
	}
}

// poll records the new lines of all logs.
func (f *follower) poll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for name, t := range f.tails {
		f.scan(name, t)
	}
}

// scan records the new lines of a log: each job, or the first line of each key.
func (f *follower) scan(replica string, t *tail) {
	e := history.Event{Kind: history.Work, Node: replica, Sent: t.polled}
	t.polled = f.rec.now()
	lines := t.read()
	e.T = f.rec.now()
	recorded := make(map[string]bool)
	for _, line := range lines {
		if !f.parse(line, &e) || !f.ofJobs && recorded[e.Key] {
			continue
		}
		if f.jobLines+len(f.byKey) > maxEntries {
			f.overflow()
			return
		}
		recorded[e.Key] = true
		f.rec.write(e)
		f.note(e)
	}
}

// colors matches the escape sequences with which some loggers color their output, even in a file.
var colors = regexp.MustCompile(`\x1b\[[0-9;:]*[mK]`)

// parse reports whether a line shows work, and sets the event's fields that depend on the line.
// The end of a job takes precedence, because the pattern for its start may match that line too.
func (f *follower) parse(line string, e *history.Event) bool {
	group, quote, found := "", "", false
	if f.done != nil {
		e.F = history.Done
		group, quote, found = find(f.done, line)
	}
	if !found {
		e.F = ""
		group, quote, found = find(f.pattern, line)
	}
	e.Msg = quote
	if f.ofJobs {
		e.Key, e.Req = soleKey, group
	} else {
		e.Key = cmp.Or(group, soleKey)
	}
	return found
}

// find matches a line without its colors, or else as it is. It returns the group as valid UTF-8,
// and the part of the line that has the match.
func find(pattern *regexp.Regexp, colored string) (group, quote string, found bool) {
	line := colored
	if strings.Contains(line, "\x1b") {
		line = colors.ReplaceAllString(line, "")
	}
	match := pattern.FindStringSubmatchIndex(line)
	if match == nil && line != colored {
		line = colored
		match = pattern.FindStringSubmatchIndex(line)
	}
	if match == nil {
		return "", "", false
	}
	group = string(pattern.ExpandString(nil, "$1", line, match))
	if !utf8.ValidString(group) { // JSON would replace the bytes that tell two IDs apart
		group = strconv.Quote(group)
	}
	if match[1] > maxQuote && match[0] > maxQuote/4 {
		line = "..." + line[match[0]-maxQuote/4:]
	}
	return group, strings.Clone(strings.ToValidUTF8(line[:min(len(line), maxQuote)], "")), true
}

func (f *follower) note(e history.Event) {
	const maxGaps = 100_000
	if f.ofJobs {
		f.jobLines++
	}
	if e.F == history.Done {
		if f.begun[e.Node+" "+e.Req] {
			f.ends++
		}
		if p := f.byKey[e.Key]; p != nil && p.last.Node == e.Node && p.last.Req == e.Req {
			f.running = false
			f.length = e.T - p.last.Sent
			f.shortest = min(cmp.Or(f.shortest, f.length), f.length)
			f.longest = max(f.longest, f.length)
		}
		return
	}
	f.running = true
	if f.done != nil && f.ends < history.SteadyLines {
		f.begun[e.Node+" "+e.Req] = true
	}
	p := f.byKey[e.Key]
	if p == nil {
		p = &progress{seen: make(map[string]time.Duration)}
		f.byKey[e.Key] = p
	}
	if e.T != p.last.T {
		p.batches++
		if p.batches > 1 && len(f.gaps) < maxGaps {
			f.gaps = append(f.gaps, e.T-p.last.T)
		}
	}
	p.lines++
	p.last = e
	p.seen[e.Node] = e.Sent
}

// read returns the lines that have been completed since the last call.
func (t *tail) read() (lines []string) {
	info, err := os.Stat(t.path)
	if err != nil || info.Size() == t.offset {
		return nil
	}
	if info.Size() < t.offset { // the adapter has truncated it at a start
		t.offset = 0
	}
	file, err := os.Open(t.path)
	if err != nil {
		return nil
	}
	defer file.Close()
	data, _ := io.ReadAll(io.NewSectionReader(file, t.offset, info.Size()-t.offset)) // the next call reads the rest
	t.offset += int64(len(data))
	parts := bytes.Split(append(t.partial, data...), []byte("\n"))
	t.partial = slices.Clone(parts[len(parts)-1])
	for _, line := range parts[:len(parts)-1] {
		if !t.torn {
			lines = append(lines, strings.TrimSuffix(string(line), "\r"))
		}
		t.torn = false
	}
	if len(t.partial) > 0 && len(data) >= bufferSize || len(t.partial) > maxLine {
		t.partial = nil
		t.torn = true
	}
	return lines
}

// hasFinishedJobs reports whether the first few jobs have ended.
func (f *follower) hasFinishedJobs() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.ends >= history.SteadyLines
}

// lastStart returns the first line of the latest job.
func (f *follower) lastStart() history.Event {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.byKey[soleKey].last
}

// isRunning reports whether a job is the latest one, and has not ended.
func (f *follower) isRunning(start history.Event) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.running && f.byKey[soleKey].last.T == start.T
}

// startedAgain reports whether the replica of a job has started a later one. It first reads the logs.
func (f *follower) startedAgain(start history.Event) bool {
	f.poll()
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.byKey[soleKey].seen[start.Node] > start.Sent
}

// startCount returns the number of jobs that have started.
func (f *follower) startCount() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.byKey[soleKey].lines
}

// lastLength returns how long a recent job took.
func (f *follower) lastLength() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.length
}

// lengthRange returns the lengths of the shortest and the longest job so far.
func (f *follower) lengthRange() (shortest, longest time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.shortest, f.longest
}

// keysWhere returns the keys whose progress meets a condition, in order.
func (f *follower) keysWhere(meets func(key string, p *progress) bool) (keys []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for key, p := range f.byKey {
		if meets(key, p) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// measure watches the lines until wait returns. It returns the usual time between two batches of a key, or 0
// if none had two, and the usual size of a batch. The time is a median that is weighted by length,
// so that a burst of lines does not shorten it.
func (f *follower) measure(wait func()) (period time.Duration, batch int) {
	f.mu.Lock()
	f.gaps = nil
	f.mu.Unlock()
	wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	gaps := f.gaps
	for _, p := range f.byKey {
		batch = max(batch, p.lines/p.batches)
	}
	slices.Sort(gaps)
	var total, shorter time.Duration
	for _, gap := range gaps {
		total += gap
	}
	for _, period = range gaps {
		shorter += period
		if 2*shorter >= total {
			break
		}
	}
	return period, batch
}
