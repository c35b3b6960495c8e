package nemesis

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/internal/web"
	"example.com/tenure/jepsen-lite/plan"
)

// An Arena is what is struck. Its methods can be called concurrently.
type Arena interface {
	// Record writes an event, with the present instant.
	Record(e history.Event)
	// NextID returns an id that nothing in the run has had.
	NextID() uint64
	// Resolve returns the host that [plan.Leader] or [plan.Owner] is just now,
	// "" if nobody is.
	Resolve(name string) string
	// Take takes a fault of hosts, and returns when a probe has confirmed that
	// it is there, with what heals it: nil if it is over already.
	Take(ctx context.Context, f *plan.Fault, hosts []string) (Heal, error)
	// Await waits until a host comes to the fault's point, where it stands
	// still, and returns what takes the fault there: nil if ctx ended before.
	Await(ctx context.Context, f *plan.Fault, host string) Take
}

// A recovering arena checks the cluster after each fault, which counts as active until then.
type recovering interface {
	ExpectRecovery(healed *plan.Fault)
}

// Links are what passes between hosts.
type Links interface {
	// Strike takes a fault of what passes from one host to another, as Take
	// does.
	Strike(ctx context.Context, f *plan.Fault, from, to string) (Heal, error)
}

// A Take takes a fault, and a Heal takes it back. Both return when a probe has
// confirmed that.
type (
	Take func(ctx context.Context) (Heal, error)
	Heal func(ctx context.Context) error
)

// A Nemesis carries out a plan's faults. All fields are required.
type Nemesis struct {
	Plan  *plan.Plan
	Arena Arena
	Links Links
}

// Strike carries out the faults, counted from now, heals them, and returns at
// the end of the safety phase. The first fault that can't be carried out ends
// it early with an error; so does ctx, with none.
func (n *Nemesis) Strike(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var failure error
	var failing sync.Once
	begun := time.Now()
	over := begun.Add(time.Duration(n.Plan.Safety))
	var faults sync.WaitGroup
	active := activeFaults{plan: n.Plan}
	for i := range n.Plan.Faults {
		f := &n.Plan.Faults[i]
		faults.Go(func() {
			if !Sleep(ctx, time.Until(begun.Add(time.Duration(f.At)))) {
				return
			}
			if other := active.add(f); other != nil {
				n.Arena.Record(history.Event{Kind: history.Note, F: f.Kind, Msg: "skipped: " + other.Kind + " is still active"})
				return
			}
			defer active.remove(f)
			err := n.fault(ctx, f, over)
			if arena, ok := n.Arena.(recovering); ok && err == nil {
				arena.ExpectRecovery(f)
			}
			if err != nil && ctx.Err() == nil { // else it went wrong only because everything ends
				failing.Do(func() { failure = fmt.Errorf("%s at %v: %w", f.Kind, f.At, err) })
				cancel()
			}
		})
	}
	faults.Wait()
	Sleep(ctx, time.Until(over))
	return failure
}

// Sleep lets time pass, and reports whether ctx goes on.
func Sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

// fault takes one fault and heals it when its time is over. One that waits for
// its targets is one for each that comes in time: some wait in vain.
func (n *Nemesis) fault(ctx context.Context, f *plan.Fault, over time.Time) error {
	if !f.Waits() {
		targets := n.resolve(f.Targets)
		return n.stand(ctx, f, targets, time.Now().Add(time.Duration(f.For)), func(ctx context.Context) (Heal, error) {
			if f.OfLinks() {
				return n.StrikeLinks(ctx, f, targets)
			}
			if f.Kind == plan.Unreachable {
				return n.StrikeLinks(ctx, &plan.Fault{Kind: plan.Partition}, n.linksToPorts(targets))
			}
			return n.Arena.Take(ctx, f, targets)
		})
	}
	return each(f.Targets, func(target string) error {
		waiting, cancel := context.WithDeadline(ctx, over)
		defer cancel()
		take := n.Arena.Await(waiting, f, target)
		if take == nil {
			return nil
		}
		end := time.Now().Add(time.Duration(f.For))
		if end.After(over) {
			end = over
		}
		return n.stand(ctx, f, []string{target}, end, take)
	})
}

// stand writes down a fault from when it is taken to when it is healed.
func (n *Nemesis) stand(ctx context.Context, f *plan.Fault, targets []string, end time.Time, take Take) error {
	e := history.Event{Kind: history.Fault, F: f.Kind, ID: n.Arena.NextID(), Targets: n.Plan.WithEmbedded(targets)}
	if f.Rate != nil {
		e.Rate = *f.Rate
	}
	if f.Waits() {
		e.Msg = "at " + f.Point
	}
	n.Arena.Record(e)
	heal, err := take(ctx)
	if err != nil {
		return err
	}
	Sleep(ctx, time.Until(end)) // to probe it has taken its time
	if heal != nil {
		if err := heal(ctx); err != nil {
			return fmt.Errorf("heal: %w", err)
		}
	}
	n.Arena.Record(history.Event{Kind: history.Heal, ID: e.ID})
	return nil
}

// resolve names the hosts of targets; those of a leader or an owner that there
// is not are left out.
func (n *Nemesis) resolve(targets []string) []string {
	are := make(map[string]string) // the same throughout
	for _, name := range []string{plan.Leader, plan.Owner} {
		are[name] = n.Arena.Resolve(name)
	}
	host := func(name string) string {
		if is, other := are[name]; other {
			name = is
		}
		return n.Plan.HostOf(name)
	}
	var out []string
	for _, target := range targets {
		if from, to, link := plan.Ends(target); link {
			if from, to = host(from), host(to); from != "" && to != "" && from != to {
				out = append(out, plan.Link(from, to))
			}
		} else if is := host(target); is != "" {
			out = append(out, is)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// linksToPorts returns the links from other replicas to the HTTP ports of hosts.
func (n *Nemesis) linksToPorts(hosts []string) []string {
	var links []string
	for _, to := range hosts {
		for i := range n.Plan.Replicas {
			if from := n.Plan.HostOf(plan.ReplicaName(i)); from != to {
				links = append(links, plan.Link(from, web.Host(to)))
			}
		}
	}
	return links
}

// StrikeLinks injects a fault into all links concurrently. It uses only n.Links.
func (n *Nemesis) StrikeLinks(ctx context.Context, f *plan.Fault, links []string) (Heal, error) {
	return together(links, func(link string) (Heal, error) {
		from, to, _ := plan.Ends(link)
		return n.Links.Strike(ctx, f, from, to)
	})
}

// together takes a fault of each of its targets at once, and heals it likewise.
func together(targets []string, take func(target string) (Heal, error)) (Heal, error) {
	var mu sync.Mutex
	heals := make(map[string]Heal)
	err := each(targets, func(target string) error {
		heal, err := take(target)
		mu.Lock()
		defer mu.Unlock()
		heals[target] = heal
		return err
	})
	healAll := func(ctx context.Context) error {
		return each(targets, func(target string) error {
			if heals[target] == nil {
				return nil
			}
			return heals[target](ctx)
		})
	}
	return healAll, err
}

// each calls f for each target at once.
func each(targets []string, f func(target string) error) error {
	var wg sync.WaitGroup
	errs := make([]error, len(targets))
	for i, target := range targets {
		wg.Go(func() {
			if err := f(target); err != nil {
				errs[i] = fmt.Errorf("%s: %w", target, err)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}
