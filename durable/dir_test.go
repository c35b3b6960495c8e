package durable_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

func TestFullDisk(t *testing.T) {
	ctx, disk := t.Context(), durable.NewSmallDisk(200)
	store := durable.New(disk.Mount())
	must(t, durable.Probe(ctx, disk.Mount()))
	write(t, store, "k", scenario.Lease(t, 2), "a")
	big := write(t, store, "big", scenario.Lease(t, 2))
	must(t, disk.Mount().Put(ctx, scenario.ID("big"), "snap-1-1-0", make([]byte, 8000))) // left by a crash
	var err error
	for err == nil {
		_, err = big.Append(ctx, []byte("x"))
	}
	wantError(t, err, syscall.ENOSPC)

	// Writers must not take the space that keeps other calls working.
	for epoch := uint64(3); epoch < 100; epoch++ {
		log, state := open(t, disk.Mount(), epoch)
		must(t, log.Check(ctx))
		wantError(t, errorOf(log.Append(ctx, []byte("b"))), syscall.ENOSPC)
		wantError(t, errorOf(store.Open(ctx, "new", scenario.Lease(t, epoch), newOptions())), syscall.ENOSPC)
		if strings.Join(*state, " ") != "a" {
			t.Fatalf("read %q", *state)
		}
	}
	disk.Fill()
	must(t, durable.Probe(ctx, disk.Mount()))
	must(t, store.Sweep(ctx))
	wantError(t, errorOf(disk.Mount().Get(ctx, scenario.ID("big"), "snap-1-1-0")), durable.ErrAbsent)
	disk.Fill()
	must(t, store.Erase(ctx, "big", scenario.Lease(t, 3)))
	write(t, store, "k", scenario.Lease(t, 100), "b")

	disk.Fill() // the reserve is whole again
	wantRecords(t, disk.Mount(), 101, "a", "b")
}

func TestBackupExtractedOverTheStore(t *testing.T) {
	b, dir := goldenDir(t)
	_, backup := goldenDir(t)
	open(t, b, 3)
	must(t, os.CopyFS(filepath.Join(dir, "head"), os.DirFS(filepath.Join(backup, "head"))))
	err := errorOf(tryOpen(t, b, 4, newOptions()))
	wantError(t, err, durable.ErrDamaged)
	wantText(t, err, "into an empty directory")
}
