package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/osfile"
	"example.com/tenure/node"
)

var backupVerb = verb{
	name:    "backup",
	summary: "back up the cluster or a stopped node",
	help: `
A backup is one file with all keys, epochs and members, but no TLS keys. FILE is
replaced only after the backup is complete and verified. FILE can also be a
device, a pipe, or '-' for standard output.

A backup of a running cluster has every change acknowledged before it began. If
a majority of the nodes is permanently lost, stop the survivors and back up each
with --data. Use the backup with the highest term, and then the highest index.

  tenure backup /backups/tenure
  tenure backup - | gzip > tenure.gz
  tenure backup survivor --data /var/lib/private/tenure
`,
	prepare: prepareBackup,
}

func prepareBackup(c *call) action {
	file := c.file()
	where := c.address()
	timeout := c.duration("timeout", "fail if no data arrives for this long", httpapi.Allowance+defaultTimeout, checkTimeout)
	data := c.path(flagRow{name: "data", value: "DIR", usage: "back up the data directory of a stopped node instead of a cluster"})
	return func(ctx context.Context) error {
		write := func(w io.Writer) error {
			written, stop := c.startProgress("backing up")
			defer stop()
			w = io.MultiWriter(w, written)
			if *data != "" {
				_, err := node.BackupStopped(ctx, node.DiskStorage(*data), w)
				return err
			}
			return download(ctx, where, *timeout, w)
		}
		if file.value == "-" {
			return write(c.stdout)
		}
		if there, err := os.Stat(file.value); err == nil && !there.Mode().IsRegular() {
			return writeInto(file.value, write)
		}
		info, err := replaceFile(file.value, write)
		if err != nil {
			return err
		}
		if slices.Contains([]string{".gz", ".tgz", ".zst", ".xz", ".bz2", ".zip"}, strings.ToLower(filepath.Ext(file.value))) {
			c.warn("the backup is not compressed, despite its name; to compress one, run: tenure backup - | gzip > FILE")
		}
		return c.tellBackup(info)
	}
}

// writeInto writes a backup to a device or a pipe, which no file can take the place of.
func writeInto(path string, write func(io.Writer) error) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(write(f), f.Close())
}

// replaceFile puts a backup in the place of a file once it is whole and on the
// disk. A link stays, and the file that it leads to is replaced.
func replaceFile(path string, write func(io.Writer) error) (info node.BackupInfo, err error) {
	if _, err := os.Lstat(path); err == nil {
		if path, err = filepath.EvalSymlinks(path); err != nil {
			return info, err
		}
	}
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".partial-")
	if err != nil {
		return info, err
	}
	defer os.Remove(f.Name()) // fails once it has its own name
	defer f.Close()
	if err := write(f); err != nil {
		return info, err
	}
	if info, err = node.InspectBackup(f); err != nil {
		return info, err
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return info, err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return info, err
	}
	return info, osfile.SyncDir(filepath.Dir(path))
}

var inspectVerb = verb{
	name:    "inspect",
	summary: "verify a backup and show its contents",
	help: `
Fails if the backup is truncated or corrupt. FILE can be compressed with gzip,
or '-' for standard input.
`,
	prepare: func(c *call) action {
		file := c.file()
		return func(context.Context) error {
			f, err := c.readBackup(file.value, new(progress))
			if err != nil {
				return err
			}
			info, err := node.InspectBackup(f)
			if err != nil {
				return fmt.Errorf("%s: %w", file.value, err)
			}
			return c.tellBackup(info)
		}
	},
}

func (c *call) tellBackup(info node.BackupInfo) error {
	members := make([]string, len(info.Members))
	for i, m := range info.Members {
		members[i] = m.ID + "=" + m.Addr
	}
	return show(c.out, table{heading: []string{"CLUSTER", info.ClusterID}, rows: [][]string{
		{"TAKEN AT", info.TakenAt.Format(time.RFC3339)},
		{"TERM", fmt.Sprint(info.Term)},
		{"INDEX", fmt.Sprint(info.Index)},
		{"KEYS", fmt.Sprintf("%d, %d of them held", info.Keys, info.Held)},
		{"HIGHEST EPOCH", fmt.Sprint(info.HighestEpoch)},
		{"LARGEST TTL", info.LargestTTL.String()},
		{"MEMBERS", strings.Join(members, ",")},
	}}, info)
}

var restoreVerb = verb{
	name:    "restore",
	summary: "create a new one-node cluster from a backup",
	help: `
Use this after a majority of the nodes is permanently lost. Changes acknowledged
after the backup are lost. The command writes the data directory of one node.
Start its replica, or 'tenure serve'. The others join with empty directories.
Under deploy/tenure.service, the data directory is /var/lib/private/tenure.
FILE can be compressed with gzip, or '-' for standard input.

This command restores no tenant data. For that, see 'tenure data restore'.

If the old and the new cluster both run, a key can have two owners. restore
contacts the old addresses and fails if anything responds, except a node that is
waiting for a cluster. Contacting nodes with TLS requires a certificate. Silence
is no proof, so you must also confirm with --old-cluster-is-gone.

All tenures end, and new epochs are higher than all earlier ones. Old holders
may still be within their leases, so the new cluster grants no key for the old
cluster's largest TTL. --holders-stopped skips that wait. If the largest TTL was
raised after the backup, give the new value with --largest-ttl.

  tenure restore /backups/tenure --id n1 --data /var/lib/private/tenure --old-cluster-is-gone
`,
	prepare: prepareRestore,
}

func prepareRestore(c *call) action {
	file := c.file()
	id := c.text(flagRow{name: "id", value: "ID", required: true, usage: "ID of the new node"}, nil)
	data := c.path(flagRow{name: "data", value: "DIR", required: true, usage: "data directory to create; must be absent or empty"})
	gone := c.toggle("old-cluster-is-gone", "confirm that no node of the old cluster runs or will run again")
	stopped := c.toggle("holders-stopped", "confirm that no holder of the old cluster runs, and grant keys immediately")
	largest := c.duration("largest-ttl", "the old cluster's largest TTL, if it was raised after the backup", -1, func(ttl time.Duration) error {
		return tenure.ValidateTTL(ttl, tenure.MaxTTL)
	})
	above := c.epochAbove()
	secure := c.tls()
	c.afterwards(func() error {
		if !*gone {
			return c.usage("--old-cluster-is-gone is missing: if a node of the old cluster runs now or later, a restore gives keys to two owners")
		}
		return nil
	})
	return func(ctx context.Context) error {
		read, stop := c.startProgress("restoring")
		defer stop()
		f, err := c.readBackup(file.value, read)
		if err != nil {
			return err
		}
		restored, err := node.Restore(ctx, f, node.RestoreConfig{
			ID: *id, Dir: *data, EpochAbove: *above, LargestTTL: max(*largest, 0), HoldersStopped: *stopped, TLS: orNil(secure),
		})
		stop()
		if err != nil {
			return err
		}
		return c.did(restored, `%s is now the data directory of %s, the only node of the new cluster %s.
Changes acknowledged after %s are lost. Every new epoch is above %d.
Start its replica with the usual flags, or a standalone node with: tenure serve --id %s --data %s ...
Other nodes join it with empty data directories. No key is granted for %v after it starts.`, *data, *id, restored.ClusterID, restored.Backup.TakenAt.Format(time.RFC3339), restored.EpochBase, *id, input.ShellQuote(*data), restored.Window)
	}
}

// epochAbove declares --epoch-above.
func (c *call) epochAbove() *uint64 {
	var above uint64
	c.text(flagRow{name: "epoch-above", value: "N", usage: "start epochs above N, the highest in your stores; needed if the clock is wrong"}, func(text string) (err error) {
		if above, err = strconv.ParseUint(strings.TrimSpace(text), 10, 64); err != nil {
			return invalid("epoch-above", strconv.Quote(text), fmt.Sprintf("from 1 to %d", uint64(tenure.MaxEpoch)))
		}
		return tenure.ValidateEpoch(above)
	})
	return &above
}
