package httpapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
)

const (
	// KeepAlive is how often a watch sends a comment, so that either end
	// notices when the other has gone.
	KeepAlive = 15 * time.Second

	// sendSize is how many bytes of events are put together before they are
	// sent although more are ready.
	sendSize = 32 << 10
)

// watch answers GET /v1/watch with server-sent events. The id of an event names
// the cluster and the index of the log entry, and only the last event of an entry
// has it, so that a client which saw a part of an entry resumes before it: it
// gets that part again and misses nothing. The first id comes at once, without an
// event: a client that loses its connection before the first change resumes as
// well. Whoever resumes from another cluster, as from before a restore, has
// missed all that there is in this one.
func (s *server) watch(r *request) error {
	options, cluster, err := watchOptions(r)
	if err != nil {
		return err
	}
	status := s.backend.Status() // before the watch begins, so not behind it
	start, another := options.After, options.Resume && cluster != status.ClusterID
	if another || !options.Resume {
		options.After, options.Resume, start = 0, false, status.AppliedIndex
	}
	leave, err := s.enterLong()
	if err != nil {
		return err
	}
	defer leave()
	if err := r.spend(watchMemory); err != nil {
		return err
	}
	watcher, err := r.keys.Watch(options)
	if err != nil {
		return reading(err)
	}
	r.writer.Header().Set("Content-Type", "text/event-stream")
	r.writer.Header().Set("X-Accel-Buffering", "no") // nginx buffers responses by default
	stream := &stream{control: http.NewResponseController(r.writer), writer: r.writer, cluster: status.ClusterID}
	fmt.Fprintf(&stream.buffer, "id: %s-%d\n\n", stream.cluster, start)
	if another {
		stream.add(change{event: tenure.Event{Kind: tenure.EventMissed, Index: start}, last: true})
	}
	stream.run(r.Context(), watcher)
	return nil
}

// watchOptions reads the query and header of a watch, and of which cluster the
// event is after which it resumes.
func watchOptions(r *request) (o tenure.WatchOptions, cluster string, err error) {
	values, err := query(r, "prefix", "key")
	if err != nil {
		return o, "", err
	}
	o.Prefix, o.Key = values.Get("prefix"), values.Get("key")
	if err = o.Validate(); values.Has("key") && o.Key == "" { // which would be a watch of every key
		err = tenure.ValidateKey(o.Key)
	}
	if err != nil {
		return o, "", err
	}
	last := r.Header.Get("Last-Event-ID")
	if last == "" {
		return o, "", nil
	}
	at := strings.LastIndexByte(last, '-')
	o.Resume = true
	if o.After, err = strconv.ParseUint(last[at+1:], 10, 64); err != nil {
		return o, "", invalid("Last-Event-ID", shown([]byte(last)), "the id of an event, CLUSTER-INDEX")
	}
	return o, last[:max(at, 0)], nil // a bare index names no cluster, so the watch reports "missed"
}

// A stream writes the events of a watch.
type stream struct {
	control *http.ResponseController
	writer  http.ResponseWriter
	cluster string // its id
	buffer  bytes.Buffer
}

// A change is what Next returned.
type change struct {
	event tenure.Event
	last  bool // of its entry
	err   error
}

// run writes what the watcher sees until one of the two ends, and closes the
// watcher.
func (s *stream) run(ctx context.Context, watcher tenure.Watch) {
	ctx, cancel := context.WithCancel(ctx)
	changes := make(chan change, 64)
	go pump(ctx, watcher, changes)
	defer func() {
		cancel()
		watcher.Close()
		for range changes { // until the pump has stopped
		}
	}()
	tick := time.NewTicker(KeepAlive)
	defer tick.Stop()
	for {
		if (len(changes) == 0 || s.buffer.Len() > sendSize) && !s.send() {
			return
		}
		select {
		case c := <-changes:
			if c.err != nil {
				s.end(c.err)
				return
			}
			s.add(c)
		case <-tick.C:
			s.buffer.WriteString(": alive\n\n")
		case <-ctx.Done():
			return
		}
	}
}

// pump hands on what the watcher sees, its end included, until ctx ends. What
// it has handed on and is not written yet goes out in one piece.
func pump(ctx context.Context, watcher tenure.Watch, changes chan<- change) {
	defer close(changes)
	for {
		event, err := watcher.Next(ctx)
		select {
		case changes <- change{event, !watcher.More(), err}:
		case <-ctx.Done():
			return
		}
		if err != nil {
			return
		}
	}
}

func (s *stream) add(c change) {
	fmt.Fprintf(&s.buffer, "event: %s\n", c.event.Kind)
	if c.last {
		fmt.Fprintf(&s.buffer, "id: %s-%d\n", s.cluster, c.event.Index)
	}
	s.buffer.WriteString("data: ")
	encoder := json.NewEncoder(&s.buffer) // writes one line, and its end
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(EventOf(c.event)); err != nil {
		fmt.Fprintf(&s.buffer, "%s\n", err)
	}
	s.buffer.WriteByte('\n')
}

// end says why the watch ends.
func (s *stream) end(err error) {
	if errors.Is(err, context.Canceled) {
		return
	}
	fmt.Fprintf(&s.buffer, ": the watch ends: %s\n\n", strings.Join(strings.Fields(err.Error()), " "))
	s.send()
}

// send writes what there is, and reports whether the client is still there.
func (s *stream) send() bool {
	if s.buffer.Len() == 0 {
		return true
	}
	if _, err := s.writer.Write(s.buffer.Bytes()); err != nil {
		return false
	}
	s.buffer.Reset()
	return s.control.Flush() == nil
}
