package differential_test

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
)

// A draw describes one request and its service, as a list of words of the form KEY=VALUE. Any part
// of a draw is a draw too. The keys are:
//
//	wait      why the request waits: open, queue, move, crash, or later for a move during the request
//	via       the replica that the client contacts: other or heir, instead of the owner
//	fleet     bare lacks Listener and Wrap, nowrap lacks Wrap, and builds has different executables
//	tls       client for HTTPS, and mutual for TLS between the replicas
//	server    a timeout of the servers
//	proto, method, body, frame, encoding, expect    the request
//	send      the pace of the upload
//	client    what else the client does
//	out, in   middleware around Handle and inside it, the outermost first
//	reads     how out=otel reads the body: on another goroutine, or also ahead of its caller
//	readby    a read deadline, which the outermost middleware sets without a write deadline
//	do        the steps of the handler
type draw []string

func (d draw) all(key string) (values []string) {
	for _, word := range d {
		if value, ok := strings.CutPrefix(word, key+"="); ok {
			values = append(values, value)
		}
	}
	return values
}

func (d draw) get(key string) string { return append(d.all(key), "")[0] }
func (d draw) has(word string) bool  { return slices.Contains(d, word) }
func (d draw) without(i int) draw    { return slices.Delete(slices.Clone(d), i, i+1) }
func (d draw) String() string        { return strings.Join(d, " ") }

// uses reports whether some middleware runs, around Handle or inside it.
func (d draw) uses(name string) bool { return d.has("out="+name) || d.has("in="+name) }

// stalls reports whether the client stalls in the middle of a body.
func (d draw) stalls() bool { return d.has("send=stall") && d.get("body") != "" && !d.has("body=0") }

// with adds words. They replace the words of the same key, except for middleware and the handler's steps.
func (d draw) with(words draw) draw {
	return slices.Concat(words, slices.DeleteFunc(d, func(word string) bool {
		key, _, _ := strings.Cut(word, "=")
		return key != "out" && key != "in" && key != "do" && words.get(key) != ""
	}))
}

// split parses a value of the form NAME:NUMBER.
func split(value string) (name string, n int) {
	name, number, _ := strings.Cut(value, ":")
	n, _ = strconv.Atoi(number)
	return name, n
}

// sizes has the buffer sizes of net/http and of the fleet. A draw adds -1, 0 or 1.
var sizes = []int{1, 100, 100, 512, 2 << 10, 4 << 10, 16 << 10, 32 << 10, 64 << 10, 128 << 10, 256 << 10, 512 << 10, 1 << 20, 5 << 18}

func newDraw(seed uint64) (d draw) {
	random := rand.New(rand.NewPCG(seed, 0))
	add := func(times, percent int, key string, values ...string) {
		for range times {
			if random.IntN(100) < percent {
				size := strconv.Itoa(sizes[random.IntN(len(sizes))] + random.IntN(3) - 1)
				d = append(d, key+"="+strings.Replace(values[random.IntN(len(values))], "#", size, 1))
			}
		}
	}
	add(1, 70, "wait", "open", "queue", "move", "crash", "later")
	add(1, 60, "via", "other", "heir")
	add(1, 30, "fleet", "bare", "bare", "nowrap", "builds")
	add(1, 20, "tls", "client")
	add(1, 10, "tls", "mutual")
	add(2, 20, "server", "readtimeout", "writetimeout")
	add(1, 25, "proto", "2")
	add(1, 25, "method", "GET", "GET", "HEAD")
	if d.get("method") == "" {
		add(1, 95, "body", "#")
		add(1, 45, "frame", "chunked", "chunked", "trailer")
		add(1, 25, "encoding", "gzip", "gzip", "gzfile", "mislabelled")
		add(1, 20, "expect", "100")
		add(1, 50, "send", "trickle", "stall", "duplex")
	}
	add(1, 25, "client", "leaves", "leaves", "slow", "range")
	layers := slices.Sorted(maps.Keys(middleware))
	add(4, 50, "out", layers...)
	add(1, 15, "out", "maxbytes:#")
	add(2, 30, "in", layers...)
	add(2, 30, "do", "duplex", "readby", "writeby", "query", "work:2100", "work:16100", "status:103")
	add(1, 70, "do", "read", "read", "read", "read:#", "close")
	add(2, 35, "do", "header", "outerheader", "unset", "type", "declare")
	add(1, 50, "do", "status:201", "status:201", "status:204", "status:302", "status:304", "status:404", "status:500")
	add(3, 45, "do", "write:#", "write:#", "rows:#", "copy:#", "file:#", "flush", "flush", "read", "work:2100")
	add(1, 25, "do", "trailer", "trailer", "header", "error", "panic")
	if d.has("out=otel") {
		add(1, 60, "reads", "goroutine", "ahead")
	}
	if d.stalls() {
		add(1, 50, "readby", "300ms", "300ms", "8s")
	}
	return d
}
