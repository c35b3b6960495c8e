package durable_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/durabletest"
	"example.com/tenure/durable/internal/scenario"
)

// S3 and the backends of users have no shortcuts.
func TestConformanceWithoutShortcuts(t *testing.T) {
	durabletest.Run(t, struct{ durable.Backend }{memory()})
}

func TestOwnerOnFilesDoesNotReadItsHead(t *testing.T) {
	var calls []string
	inner := memory()
	b := scenario.WithShortcuts{Intercepted: scenario.Intercepted{Backend: inner, Around: func(method string, call func() error) error {
		if calls != nil { // not during Open, which makes concurrent calls
			calls = append(calls, method)
		}
		return call()
	}}}
	write(t, durable.New(inner), "k", scenario.Lease(t, 1), "a")
	log, state := open(t, b, 2)
	expect := func(err, wantErr error, want ...string) {
		t.Helper()
		wantError(t, err, wantErr)
		if !slices.Equal(calls[:min(len(calls), len(want))], want) || err == nil && len(calls) > len(want) {
			t.Errorf("got the calls %v, want %v", calls, want)
		}
		calls = []string{}
	}
	calls = []string{}
	expect(errorOf(log.Append(t.Context(), []byte("b"))), nil, "Put", "IsCurrent")
	expect(log.Check(t.Context()), nil, "IsCurrent")
	must(t, log.Checkpoint(t.Context(), 2, state.Snapshot()))
	calls = []string{}
	expect(errorOf(log.Append(t.Context(), []byte("c"))), nil, "Put", "IsCurrent")
	open(t, inner, 3)
	expect(errorOf(log.Append(t.Context(), []byte("d"))), durable.ErrSealed, "Put", "IsCurrent", "Head")
}

func TestOwnerOnFilesNoticesARestoredStore(t *testing.T) {
	for name, keep := range map[string]bool{"replaced": false, "extracted over the store": true} {
		t.Run(name, func(t *testing.T) {
			root, backup := t.TempDir(), t.TempDir()
			id := scenario.ID("k")
			heads := filepath.Join(root, id[:2], id, "head")
			open(t, durable.Dir(root), 1)
			must(t, os.CopyFS(backup, os.DirFS(heads)))
			log, _ := open(t, durable.Dir(root), 2)
			add(t, log, "a")
			if !keep {
				must(t, os.RemoveAll(heads))
			}
			must(t, os.CopyFS(heads, os.DirFS(backup)))
			wantError(t, errorOf(log.Append(t.Context(), []byte("b"))), durable.ErrDamaged)
		})
	}
}
