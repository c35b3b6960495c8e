package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"example.com/tenure/holder"
)

func (s *bookshop) erase(tenant string) {
	s.Helper()
	s.withLease(tenant, func(lease *holder.Lease) { s.check(s.store.Erase(s.Context(), tenant, lease)) })
}

func TestUndoADeletion(t *testing.T) {
	s := newBookshop(t)
	s.data(0, `^keep-deleted: off\n$`, "keep-deleted")
	s.data(2, `off, or a period`, "keep-deleted", "30")
	leave := s.joinOlderReplica()
	s.data(1, `replica old/.* uses Tenure 0.4.0 or earlier`, "keep-deleted", "30d")
	leave()
	s.data(0, `^keep-deleted: 30d\n`, "keep-deleted", "30 days")

	backup := filepath.Join(t.TempDir(), "backup")
	s.write("ann", "precious")
	before := instant()
	s.erase("ann")
	s.data(0, `copied 0 keys`, "copy", s.live, backup)
	s.data(0, `^KEY +DELETED +EXPIRES +BYTES\nann .*\n$`, "deleted")
	s.data(1, `it was deleted at .* tenure data undelete -- ann`, "restore", "ann", "--at", before)
	s.data(1, `no copy of the deleted key is kept`, "undelete", "bob")

	s.write("ann", "namesake")
	_, notes := s.data(1, `the key is in use`, "undelete", "ann")
	s.has("ann", "namesake")
	s.erase("ann")
	s.data(0, `undeleted ann as of`, suggested(strings.ReplaceAll(notes, "'", ""), "the earlier deletion")...)
	s.has("ann", "precious")

	s.erase("ann")
	s.data(0, `^purged the kept copies of ann: 3\n$`, "purge", "ann")
	s.data(1, `no copy`, "undelete", "ann")
	s.data(0, `undeleted ann`, "undelete", "ann", "--from", backup)
	s.has("ann", "precious")
}
