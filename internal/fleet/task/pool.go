package task

import (
	"sync"
	"time"
)

// A Pool runs jobs in order on a limited number of goroutines, so that an event
// that affects every tenant does not cost a stack for each.
type Pool struct {
	Group *Group
	Size  int
	Stall time.Duration // a job that runs longer no longer counts toward Size
	// Throttle is called before a stalled job is replaced. It should wait for whatever the
	// jobs compete for: if they stall on a lock, each added job makes the others stall longer.
	Throttle func()

	mu      sync.Mutex
	workers int
	queue   []func()
}

// Go queues a job. It does not block.
func (p *Pool) Go(job func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queue = append(p.queue, job)
	if p.workers < p.Size {
		p.workers++
		p.Group.Add(1)
		go func() { p.work(p.next()) }()
	}
}

// work runs jobs until none is left, or until one stalls. The timer's goroutine
// then inherits the worker's place and its count in the group.
func (p *Pool) work(job func()) {
	for ; job != nil; job = p.next() {
		p.Group.Add(1)
		replace := time.AfterFunc(p.Stall, p.replace)
		job()
		replaced := !replace.Stop()
		p.Group.Done()
		if replaced {
			return
		}
	}
	p.Group.Done()
}

// replace takes over from a stalled worker.
func (p *Pool) replace() {
	p.Throttle()
	p.work(p.next())
}

func (p *Pool) next() (job func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.queue) == 0 {
		p.queue = nil
		p.workers--
		return nil
	}
	job, p.queue[0] = p.queue[0], nil
	p.queue = p.queue[1:]
	return job
}
