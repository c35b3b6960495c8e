package durable_test

import (
	"os"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

func TestCheckNoticesAMissingVolume(t *testing.T) {
	dir := t.TempDir()
	store := durable.New(durable.Dir(dir))
	must(t, store.Check(t.Context()))
	must(t, store.Erase(t.Context(), "k", scenario.Lease(t, 1)))
	must(t, store.Check(t.Context()))
	must(t, os.RemoveAll(dir))
	wantError(t, store.Check(t.Context()), durable.ErrWrongStore)
}
