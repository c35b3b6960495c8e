package fsm

// Deprecated: Use [FirstVersion], or [State.Version] for the version in use.
const (
	EntryVersion    = FirstVersion
	SnapshotVersion = FirstVersion
)

// List returns one page of records and the cursor of the next page, as a [Scan] does.
//
// Deprecated: Use [State.Scan], which lets the caller release its lock between parts.
func (s *State) List(prefix, owner, cursor string, limit int) (page []Lookup, next string) {
	if limit < 1 {
		return nil, ""
	}
	scan := Scan{Prefix: prefix, Owner: owner, Cursor: cursor, Limit: min(limit, MaxRecords)}
	for !s.Scan(&scan, s.Slots()) {
	}
	return scan.Page()
}
