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
	"example.com/tenure/internal/outcome"
)

const (
	// KeepAlive is how often a watch sends a comment, so that either end
	// notices when the other has gone.
	KeepAlive = 15 * time.Second

	// sendSize is how many bytes of events are put together before they are
	// sent although more are ready.
	sendSize = 32 << 10

	// A watch checks its node every checkEvery, and ends if the node is not ready in more than
	// maxUnready consecutive checks. An ordinary election takes less time.
	checkEvery = time.Second
	maxUnready = 5

	// endComment starts the last comment of a stream. Clients match it, followed by lostCluster.
	endComment  = ": the watch ends: "
	lostCluster = "the node has lost the cluster"

	aliveComment = ": alive"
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
	r.writer.Header().Set("Connection", "close")     // A load balancer can then choose another node when the client resumes.
	r.writer.Header().Set("X-Accel-Buffering", "no") // nginx buffers responses by default
	stream := &stream{control: http.NewResponseController(r.writer), writer: r.writer, server: s, cluster: status.ClusterID}
	stream.addPosition(start)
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
	control  *http.ResponseController
	writer   http.ResponseWriter
	server   *server
	cluster  string // its id
	position uint64 // the index of the last ID without an event
	unready  int    // the number of consecutive failed checks
	buffer   bytes.Buffer
}

// A change is what Next returned.
type change struct {
	event tenure.Event
	last  bool // of its entry
	err   error
}

// run writes what the watcher sees until ctx is cancelled, the watcher fails or the node
// has lost the cluster. It closes the watcher.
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
	check := time.NewTicker(checkEvery)
	defer check.Stop()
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
			s.buffer.WriteString(aliveComment + "\n\n")
		case <-check.C:
			err := s.checkNode()
			if err != nil {
				s.skipUnwatched(watcher, changes)
				s.end(err)
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// checkNode returns an error once the node has lost the cluster. The age of the watcher
// cannot show that, because it is unknown on a node that has restarted without the cluster.
func (s *stream) checkNode() error {
	err := s.server.inCluster()
	if err == nil {
		s.unready = 0
		return nil
	}
	s.unready++
	if s.unready <= maxUnready {
		return nil
	}
	return fmt.Errorf("%s: %s", lostCluster, outcome.Reason(err))
}

// skipUnwatched advances the client past the changes of other keys, unless an event is still on
// its way. A watch of a quiet key would otherwise resume from an index that no node has any more.
func (s *stream) skipUnwatched(watcher tenure.Watch, changes <-chan change) {
	// These reads follow the path of an event, so that none can pass between them.
	applied := s.server.backend.Status().AppliedIndex
	if watcher.Age() >= 0 && len(changes) == 0 && applied > s.position {
		s.addPosition(applied)
	}
}

// addPosition adds an ID without an event.
func (s *stream) addPosition(index uint64) {
	s.position = index
	fmt.Fprintf(&s.buffer, "id: %s-%d\n\n", s.cluster, index)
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
	fmt.Fprintf(&s.buffer, endComment+"%s\n\n", strings.Join(strings.Fields(err.Error()), " "))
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
