package durable_test

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

// A mirror is a state that outlives tenures. Its records are the lines of its snapshots, and
// are distinct, so that a layer can repeat those that the state has.
type mirror struct {
	records  []string
	position durable.Position
	read     []string // since the last call of options
}

func (m *mirror) options() durable.Options {
	m.read = nil
	add := func(record string) {
		m.read = append(m.read, record)
		if !slices.Contains(m.records, record) {
			m.records = append(m.records, record)
		}
	}
	return durable.Options{
		Create: true, Resume: m.position,
		Reset: func() error { m.records, m.read = nil, append(m.read, "reset"); return nil },
		Apply: func(_ uint64, record []byte) error { add(string(record)); return nil },
		Restore: func(r io.Reader) error {
			text, err := io.ReadAll(r)
			for record := range strings.FieldsSeq(string(text)) {
				add(record)
			}
			return err
		},
	}
}

// tenure opens the log and runs a script: "+a,b" extends the snapshot, "=a,b" replaces it,
// "!" keeps the state in kept, and any other word is a record.
func (m *mirror) tenure(t *testing.T, b durable.Backend, epoch uint64, script string, kept *mirror) *durable.Log {
	t.Helper()
	log, err := tryOpen(t, b, epoch, m.options())
	must(t, err)
	for word := range strings.FieldsSeq(script) {
		layer := strings.NewReader(strings.ReplaceAll(word[1:], ",", " ") + " ")
		switch word[0] {
		case '+':
			must(t, log.Extend(t.Context(), log.Position().Seq, layer))
		case '=':
			must(t, log.Checkpoint(t.Context(), log.Position().Seq, layer))
		case '!':
			*kept = mirror{records: slices.Clone(m.records), position: log.Position()}
		default:
			add(t, log, word)
		}
	}
	m.position = log.Position()
	return log
}

func TestResume(t *testing.T) {
	for _, c := range []struct{ first, second, read string }{
		{"a b !", "", ""},
		{"a ! b", "c", "b c"},
		{"a =a !", "b", "b"},
		{"a ! =a", "b", "b"},
		{"a =a b ! c +b,c", "d", "b c d"},
		{"a =a b +b c ! d +c,d", "e +e f", "c d e f"},
		{"a =a !", "b +b", "b"},
		{"a ! b =a,b", "", "reset a b"},
		{"a =a b !", "c +b,c", "reset a b c"}, // nothing shows that b is the same b
		{"! a", "", "reset a"},
	} {
		for _, lease := range []bool{true, false} {
			b, kept, owner := memory(), new(mirror), new(mirror)
			owner.tenure(t, b, 1, c.first, kept)
			owner.tenure(t, b, 2, c.second, nil)
			must(t, durable.New(b).Sweep(t.Context()))
			if ok, err := durable.New(b).Resumable(t.Context(), "k", kept.position); err != nil || ok == strings.HasPrefix(c.read, "reset") {
				t.Errorf("%q: Resumable returned %v, %v", c, ok, err)
			}
			if lease {
				kept.tenure(t, b, 3, "", nil)
			} else {
				var err error
				kept.position, err = durable.New(b).Replay(t.Context(), "k", kept.options())
				must(t, err)
			}
			if got := strings.Join(kept.read, " "); got != c.read || !slices.Equal(kept.records, owner.records) || kept.position != owner.position {
				t.Errorf("%q: read %q, and has %q at %v instead of %q at %v", c, got, kept.records, kept.position, owner.records, owner.position)
			}
		}
	}
}

func TestResumeInAnotherHistory(t *testing.T) {
	for name, change := range map[string]func(b durable.Backend) durable.Backend{
		"erased": func(b durable.Backend) durable.Backend {
			must(t, durable.New(b).Erase(t.Context(), "k", scenario.Lease(t, 2)))
			return b
		},
		"restored": func(b durable.Backend) durable.Backend {
			must(t, errorOf(durable.New(b).Restore(t.Context(), "k", scenario.Lease(t, 2), durable.New(b), 1)))
			new(mirror).tenure(t, b, 3, "x", nil)
			return b
		},
		"another store": func(durable.Backend) durable.Backend {
			b := memory()
			new(mirror).tenure(t, b, 1, "x y", nil)
			return b
		},
	} {
		b, kept := memory(), new(mirror)
		kept.tenure(t, b, 1, "a b", nil)
		kept.tenure(t, change(b), 4, "", nil)
		if slices.Contains(kept.records, "b") {
			t.Errorf("%s: the state is %q", name, kept.records)
		}
	}
	wantError(t, errorOf(tryOpen(t, memory(), 1, durable.Options{Apply: new(mirror).options().Apply, Resume: durable.Position{Seq: 1}})), tenure.ErrInvalid)
}

func TestReplayIsOvertaken(t *testing.T) {
	for checkpoint, want := range map[string]string{"+b,c": "a b c", "=a,b,c": "a reset a b c"} {
		b, reader := memory(), new(mirror)
		log := new(mirror).tenure(t, b, 1, "a =a b c", nil)
		write, overtaken := map[byte]func(r io.Reader) error{
			'+': func(r io.Reader) error { return log.Extend(t.Context(), 3, r) },
			'=': func(r io.Reader) error { return log.Checkpoint(t.Context(), 3, r) },
		}[checkpoint[0]], make(chan struct{})
		options := reader.options()
		restore := options.Restore
		options.Restore = func(r io.Reader) error {
			err := restore(r)
			if write != nil {
				must(t, write(strings.NewReader(strings.ReplaceAll(checkpoint[1:], ",", " "))))
				write = nil
				close(overtaken)
			}
			return err
		}
		must(t, errorOf(durable.New(heldSegments{b, overtaken}).Replay(t.Context(), "k", options)))
		if got := strings.Join(reader.read, " "); got != want {
			t.Errorf("read %q, want %q", got, want)
		}
	}
}

// heldSegments delays the reads of segments 1 and 2 until a channel is closed.
type heldSegments struct {
	durable.Backend
	until chan struct{}
}

func (h heldSegments) Get(ctx context.Context, id, name string) ([]byte, error) {
	if name == "log-1-1" || name == "log-1-2" {
		<-h.until
	}
	return h.Backend.Get(ctx, id, name)
}

func TestExtendLimits(t *testing.T) {
	b, m := memory(), new(mirror)
	log := m.tenure(t, b, 1, "a", nil)
	wantError(t, log.Extend(t.Context(), 1, strings.NewReader("a")), durable.ErrCheckpointRequired)
	script := "=a"
	for i := range 255 {
		script += fmt.Sprintf(" %d +%[1]d", i)
	}
	log = m.tenure(t, b, 2, script, nil)
	wantError(t, log.Extend(t.Context(), 256, strings.NewReader("")), durable.ErrCheckpointRequired)
	wantError(t, log.Extend(t.Context(), 256, nil), tenure.ErrInvalid)
	cold := new(mirror)
	cold.tenure(t, b, 3, "=all", nil)
	if !slices.Equal(cold.records, m.records) {
		t.Errorf("read %q", cold.records)
	}
	if names := scenario.Objects(t, b, "k"); len(names) != 1 {
		t.Errorf("a checkpoint left %.100q", names)
	}
}

// An Extend fails at each call, which may take effect. It is then repeated or taken over.
func TestExtendFailsAtEveryStep(t *testing.T) {
	for step, failed := int64(1), true; failed; step++ {
		for variant := range 4 {
			synctest.Test(t, func(t *testing.T) {
				b, calls := memory(), new(atomic.Int64)
				calls.Store(-1 << 30)
				new(mirror).tenure(t, b, 1, "a =a b +b", nil)
				log := new(mirror).tenure(t, scenario.Intercepted{Backend: b, Around: func(_ string, call func() error) error {
					if n := calls.Add(1); n < step {
						return call()
					} else if n == step && variant&1 != 0 {
						_ = call()
					}
					return context.Canceled
				}}, 2, "c", nil)
				calls.Store(0)
				_ = log.Extend(t.Context(), 3, strings.NewReader("c "))
				failed = calls.Swap(-1<<30) >= step
				add(t, log, "d")
				if variant&2 != 0 {
					must(t, log.Extend(t.Context(), 4, strings.NewReader("c d ")))
				}
				must(t, durable.New(b).Sweep(t.Context()))
				cold := new(mirror)
				cold.tenure(t, b, 3, "", nil)
				if strings.Join(cold.records, " ") != "a b c d" {
					t.Errorf("after a failure at call %d: %q", step, cold.records)
				}
			})
		}
	}
}
