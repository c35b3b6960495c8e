package process

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/child"
	"example.com/tenure/jepsen-lite/internal/web"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/workload"
)

// opening limits a process's startup, excluding any wait for other processes.
const opening = 30 * time.Second

// Start implements nemesis.Hosts.
func (a *arena) Start(ctx context.Context, name string) error {
	s, err := a.setup(name)
	if err != nil {
		return err
	}
	m, err := a.spawn(name, s)
	if err != nil {
		return err
	}
	a.mu.Lock()
	a.members[name] = m
	m.stopAt(a.points(name))
	if rate, set := a.rates[name]; set && rate != s.Rate { // the rate changed during the start
		m.order(order{Rate: &rateOrder{Rate: rate}})
	}
	a.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, opening)
	defer cancel()
	select {
	case <-m.open:
		return nil
	case <-m.heard:
		return fmt.Errorf("%s exited during startup, see its log", name)
	case <-ctx.Done():
		return fmt.Errorf("start %s: %w", name, ctx.Err())
	}
}

// setup returns the configuration of a host's next process.
func (a *arena) setup(name string) (*setup, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.runs[name]++
	a.started++
	s := &setup{Name: name, Run: a.runs[name], Start: a.start, IDs: a.started << idBits, Plan: a.Plan, Rate: 1, Calm: a.calm}
	if rate, set := a.rates[name]; set {
		s.Rate = rate
	}
	for i := range a.Plan.Nodes {
		if plan.NodeName(i) == name {
			s.Dir, s.Addr = a.dataDir(name), nodeAddr(name)
			if a.moved[name] {
				s.Addr = name + ":7401"
			}
		}
	}
	var err error
	s.Dials, err = a.dials(name)
	if err == nil && s.Dir == "" && a.Plan.Forwards() {
		err = a.addReplicaDials(s)
	}
	return s, err
}

// dials returns the relay addresses through which a host reaches the nodes.
func (a *arena) dials(name string) (map[string]string, error) {
	dials := make(map[string]string)
	for i := range a.Plan.Nodes {
		n := plan.NodeName(i)
		relay, err := a.net.Address(name, n, 0)
		if err != nil {
			return nil, err
		}
		dials[n] = relay
		if a.Plan.Twins() {
			if dials[twinOf(n)], err = a.net.Address(name, twinOf(n), 0); err != nil {
				return nil, err
			}
		}
	}
	return dials, nil
}

func (a *arena) member(name string) *member {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.members[name]
}

// Kill implements nemesis.Hosts.
func (a *arena) Kill(_ context.Context, name string) error {
	m := a.member(name)
	if m.node {
		defer a.net.Place(name) // clears the address, because another process may reuse the port
	}
	return m.kill()
}

// Pause implements nemesis.Hosts.
func (a *arena) Pause(_ context.Context, name string) error { return a.member(name).child.Stop() }

// Resume implements nemesis.Hosts.
func (a *arena) Resume(_ context.Context, name string) error { return a.member(name).resume() }

// State implements nemesis.Hosts.
func (a *arena) State(name string) (nemesis.State, error) {
	m := a.member(name)
	stopped, err := m.child.Stopped()
	switch {
	case err != nil:
		return nemesis.Gone, err
	case stopped:
		return nemesis.Stopped, nil
	case !m.child.Ended() || m.accepts():
		return nemesis.Running, nil
	}
	return nemesis.Gone, nil
}

// accepts reports whether the port of a node takes connections.
func (m *member) accepts() bool {
	addr := m.address()
	if addr == "" {
		return false
	}
	c, err := net.DialTimeout("tcp", addr, time.Second)
	if err != nil {
		return false
	}
	_ = c.Close() // of a probe
	return true
}

// address returns the address on which the node really listens.
func (m *member) address() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.listens
}

// Take implements nemesis.Arena.
func (a *arena) Take(ctx context.Context, f *plan.Fault, hosts []string) (nemesis.Heal, error) {
	switch f.Kind {
	case plan.Clock:
		return a.setRates(ctx, *f.Rate, hosts)
	case plan.Transfer:
		for _, name := range hosts {
			if err := a.transfer(name); err != nil {
				a.note("transfer to " + name + ": " + err.Error())
			}
		}
		return nil, nil
	case plan.Move:
		err := a.move(ctx, hosts, true)
		return func(ctx context.Context) error { return a.move(ctx, hosts, false) }, err
	case plan.MovingFloor:
		return a.moveFloor(ctx, hosts)
	case plan.AddressReused:
		return a.reuseAddresses(ctx, hosts)
	case plan.LastWill:
		return a.killWithWill(ctx, hosts)
	case plan.DiskLost, plan.Membership:
		return a.loseDisks(ctx, f, hosts)
	case plan.Twin, plan.CopiedFolder:
		return a.startTwins(ctx, f, hosts)
	case plan.IdleClients, plan.GreedyClients:
		return nemesis.Clients{Dial: a.dialNode}.Take(f, hosts)
	case plan.LogStuck:
		return a.eachMember(hosts, func(m *member) (func(), error) {
			m.order(order{Log: "shut"})
			return func() { m.order(order{Log: "open"}) }, nil
		})
	case plan.Descriptors:
		return a.eachMember(hosts, func(m *member) (func(), error) { return limitDescriptors(m.child.Pid()) })
	case plan.Memory:
		return a.eachMember(hosts, func(m *member) (func(), error) { return limitMemory(m.child.Pid()) })
	}
	return a.processes.Take(ctx, f, hosts)
}

// eachMember applies do to the hosts' current processes, and returns a function that undoes it.
// It skips processes that have exited.
func (a *arena) eachMember(hosts []string, do func(*member) (undo func(), err error)) (nemesis.Heal, error) {
	var undos []func()
	for _, name := range hosts {
		m := a.member(name)
		undo, err := do(m)
		if err != nil && !m.child.Ended() {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		if err == nil {
			undos = append(undos, undo)
		}
	}
	return func(context.Context) error {
		for _, undo := range undos {
			undo()
		}
		return nil
	}, nil
}

// dialNode connects directly to a node's port.
func (a *arena) dialNode(ctx context.Context, name string) (net.Conn, error) {
	var d net.Dialer
	return d.DialContext(ctx, "tcp", a.member(name).address())
}

// Resolve implements nemesis.Arena. The leader is the node whose latest status claims leadership
// in the highest term.
func (a *arena) Resolve(what string) string {
	if what != plan.Leader {
		return "" // only fleets have owners by that name
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	name, term := "", uint64(0)
	for _, m := range a.members {
		m.mu.Lock()
		if m.status.Leads && m.status.Term > term && !m.child.Ended() {
			name, term = m.name, m.status.Term
		}
		m.mu.Unlock()
	}
	return name
}

// transfer asks a node to become the leader. Other faults can prevent that.
func (a *arena) transfer(name string) error {
	m := a.member(name)
	if m.child.Ended() {
		return errors.New("the node is down")
	}
	m.order(order{Transfer: true})
	return nil
}

// A member is the arena's handle for one process of a host.
type member struct {
	arena *arena
	name  string
	node  bool // false for a replica
	child *child.Child
	stdin *os.File
	out   *speaker // orders, over stdin
	open  chan struct{}
	owner string // of a replica's keys, once it is open
	ready chan struct{}
	heard chan struct{} // closed when it has exited and all its messages are read

	mu        sync.Mutex
	listens   string // a node's real address
	status    status
	left      *left                    // set after a graceful shutdown
	failed    string                   // the error with which it exited
	dismissed bool                     // its exit is expected
	ratios    map[uint64]chan<- *ratio // orders that wait for their answers
	stopping  bool                     // it has announced a pause, and has not yet resumed
}

// spawn starts a host's next process and sends it its configuration.
func (a *arena) spawn(name string, s *setup) (*member, error) {
	ordersIn, ordersOut, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	wordsIn, wordsOut, err := os.Pipe()
	if err != nil {
		closeAll(ordersIn, ordersOut)
		return nil, err
	}
	log, err := os.OpenFile(filepath.Join(a.LogDir, name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		closeAll(ordersIn, ordersOut, wordsIn, wordsOut)
		return nil, err
	}
	defer closeAll(ordersIn, wordsOut, log) // the child has its own
	cmd := exec.Command(a.program)
	cmd.Args = []string{os.Args[0], name} // shows the name in ps
	cmd.Env = append(os.Environ(), childEnv+"=1")
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = ordersIn, log, log, []*os.File{wordsOut}
	started, err := child.Start(cmd)
	if err != nil {
		closeAll(ordersOut, wordsIn)
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	m := &member{
		arena: a, name: name, node: s.Dir != "", child: started, stdin: ordersOut, out: &speaker{out: ordersOut},
		open: make(chan struct{}), ready: make(chan struct{}), heard: make(chan struct{}),
		ratios: make(map[uint64]chan<- *ratio), dismissed: s.Twin,
	}
	go m.listen(wordsIn)
	m.order(order{Setup: s})
	return m, nil
}

func closeAll(files ...*os.File) {
	for _, f := range files {
		_ = f.Close() // nothing was written by us that could be lost
	}
}

// order sends an order. It ignores errors, because listen notices when the process exits.
func (m *member) order(o order) { _ = m.out.say(o) }

// listen handles the process's messages, and then its exit.
func (m *member) listen(words *os.File) {
	defer close(m.heard)
	err := listen(words, m.hear)
	closeAll(words)
	if err != nil {
		m.arena.fail(fmt.Errorf("words of %s: %w", m.name, err))
	}
	m.arena.net.Place(web.Host(m.name)) // clears the address, because another process may reuse the port
	ended := m.child.Err()
	closeAll(m.stdin)
	m.mu.Lock()
	dismissed, why := m.dismissed, m.failed
	m.mu.Unlock()
	if !dismissed {
		m.arena.lost(m, fmt.Sprintf("exited unexpectedly: %s (%v), see its log", why, ended))
	}
}

func (m *member) hear(w word) {
	switch {
	case w.Event != nil:
		m.arena.write(*w.Event)
	case w.Command != nil:
		m.order(order{Answer: &answer{w.Command.ID, m.arena.copies.Do(w.Command.Command)}})
	case w.Listens != "":
		m.note(func() { m.listens = w.Listens })
		m.arena.net.Place(m.name, w.Listens)
	case w.Serves != "":
		m.arena.net.Place(web.Host(m.name), w.Serves)
	case w.Open:
		m.owner = w.Owner // read only after open is closed
		close(m.open)
	case w.Ready:
		close(m.ready)
	case w.Status != nil:
		m.note(func() { m.status = *w.Status })
	case w.Storing != nil:
		m.arena.noteStored(w.Storing)
	case w.Rate != nil:
		m.note(func() {
			if answered := m.ratios[w.Rate.ID]; answered != nil {
				answered <- w.Rate
				delete(m.ratios, w.Rate.ID)
			}
		})
	case w.StopsAt != "":
		m.note(func() { m.stopping = true })
		m.arena.sprung(m, w.StopsAt)
	case w.GoesOn:
		m.note(func() { m.stopping = false })
	case w.Failed != "":
		m.note(func() { m.failed = w.Failed })
	case w.Left != nil:
		m.note(func() { m.left = w.Left })
	}
}

func (m *member) note(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

// kill sends SIGKILL, and waits until all messages of the process are read.
func (m *member) kill() error {
	m.note(func() { m.dismissed = true })
	if err := m.child.Kill(); err != nil {
		return err
	}
	<-m.heard
	return nil
}

// close shuts the process down, and kills it if that takes too long or the run fails. It returns
// the process's leaks, or nil after a kill.
func (m *member) close(within time.Duration) *left {
	m.note(func() { m.dismissed = true })
	m.order(order{Close: true})
	timer := time.NewTimer(within)
	defer timer.Stop()
	select {
	case <-m.heard:
	case <-timer.C:
		m.arena.fail(m.kill())
	case <-m.arena.ctx.Done():
		m.arena.fail(m.kill())
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.left
}

// resume continues the process, even if it is just about to pause itself.
func (m *member) resume() error {
	for {
		if err := m.child.Continue(); err != nil && !m.child.Ended() {
			return err
		}
		m.mu.Lock()
		stopping := m.stopping
		m.mu.Unlock()
		if !stopping || m.child.Ended() {
			return nil
		}
		time.Sleep(time.Millisecond)
	}
}

// stopAt sets the points at which the process pauses itself.
func (m *member) stopAt(points []workload.Point) { m.order(order{Stops: &stops{Points: points}}) }

// A trap waits for a host's current or later process to reach a point of its workload.
type trap struct {
	name   string
	point  workload.Point
	sprung chan struct{} // closed when it reaches the point
}

// Await implements nemesis.Arena.
func (a *arena) Await(ctx context.Context, f *plan.Fault, name string) nemesis.Take {
	s := &trap{name, workload.Point(f.Point), make(chan struct{})}
	a.mu.Lock()
	a.traps = append(a.traps, s)
	a.tellLocked(name)
	a.mu.Unlock()
	select {
	case <-s.sprung:
		return a.processes.TakeStopped(f, name)
	case <-ctx.Done():
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	select {
	case <-s.sprung:
		return a.processes.TakeStopped(f, name)
	default:
	}
	a.traps = slices.DeleteFunc(a.traps, func(other *trap) bool { return other == s })
	a.tellLocked(name)
	return nil
}

// tellLocked sends the points of a host's traps to its process.
func (a *arena) tellLocked(name string) {
	if m := a.members[name]; m != nil {
		m.stopAt(a.points(name))
	}
}

// points returns the points at which a host's process must pause itself.
func (a *arena) points(name string) []workload.Point {
	points := []workload.Point{}
	for _, s := range a.traps {
		if s.name == name && !slices.Contains(points, s.point) {
			points = append(points, s.point)
		}
	}
	return points
}

// sprung handles a process's message that it pauses at a point. It resumes the process if no
// trap waits for that point any more.
func (a *arena) sprung(m *member, at workload.Point) {
	a.mu.Lock()
	i := slices.IndexFunc(a.traps, func(s *trap) bool { return s.name == m.name && s.point == at })
	if i >= 0 {
		close(a.traps[i].sprung)
		a.traps = slices.Delete(a.traps, i, i+1)
		a.tellLocked(m.name)
	}
	a.mu.Unlock()
	if i < 0 {
		go m.release()
	}
}

// release waits until the process has paused itself, and resumes it.
func (m *member) release() {
	for !m.child.Ended() {
		if stopped, err := m.child.Stopped(); err != nil || stopped {
			m.arena.fail(m.resume())
			return
		}
		time.Sleep(time.Millisecond)
	}
}
