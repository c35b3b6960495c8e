package storage

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// Memory returns a storage that lives as long as the process: what one opening
// stored, the next one finds. It is for tests and for a node that may forget.
func Memory() Storage { return &memory{values: make(map[string][]byte)} }

// memory is the state that outlives an opening.
type memory struct {
	mu        sync.Mutex
	user      *memoryUser // nil while nobody has it open
	first     uint64      // index of the first entry
	entries   []raft.Log
	values    map[string][]byte
	snapshots []*memorySnapshot // the newest first
	created   int               // snapshots ever
}

func (m *memory) Open() (Stores, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.user != nil {
		return Stores{}, errors.New("memory: in use: close the node that has it open first")
	}
	m.user = &memoryUser{m}
	return Stores{
		Log:       memoryLog{m.user},
		Stable:    memoryStable{m.user},
		Snapshots: memorySnapshots{m.user},
		Name:      "memory",
		Close:     m.user.close,
	}, nil
}

// memoryUser is one opening. After its close it can do no more, as a process
// can do no more to its disk once it has ended.
type memoryUser struct{ m *memory }

func (u *memoryUser) close() error {
	u.m.mu.Lock()
	defer u.m.mu.Unlock()
	if u.m.user == u {
		u.m.user = nil
	}
	return nil
}

// use calls f with the state, under its lock.
func (u *memoryUser) use(f func(m *memory) error) error {
	u.m.mu.Lock()
	defer u.m.mu.Unlock()
	if u.m.user != u {
		return ErrClosed
	}
	return f(u.m)
}

func (m *memory) last() uint64 {
	if len(m.entries) == 0 {
		return 0
	}
	return m.first + uint64(len(m.entries)) - 1
}

type memoryLog struct{ user *memoryUser }

func (l memoryLog) FirstIndex() (index uint64, err error) {
	err = l.user.use(func(m *memory) error {
		if len(m.entries) > 0 {
			index = m.first
		}
		return nil
	})
	return index, err
}

func (l memoryLog) LastIndex() (index uint64, err error) {
	err = l.user.use(func(m *memory) error {
		index = m.last()
		return nil
	})
	return index, err
}

func (l memoryLog) GetLog(index uint64, log *raft.Log) error {
	return l.user.use(func(m *memory) error {
		if len(m.entries) == 0 || index < m.first || index > m.last() {
			return raft.ErrLogNotFound
		}
		*log = m.entries[index-m.first]
		return nil
	})
}

func (l memoryLog) StoreLog(log *raft.Log) error {
	return l.StoreLogs([]*raft.Log{log})
}

func (l memoryLog) StoreLogs(logs []*raft.Log) error {
	return l.user.use(func(m *memory) error {
		for _, log := range logs {
			if err := m.store(log); err != nil {
				return err
			}
		}
		return nil
	})
}

// store keeps copies: what the caller does with its entry later is not to show
// on the disk.
func (m *memory) store(log *raft.Log) error {
	if len(m.entries) == 0 {
		m.first = log.Index
	} else if log.Index != m.last()+1 {
		return fmt.Errorf("entry %d does not follow the last one, %d", log.Index, m.last())
	}
	entry := *log
	entry.Data, entry.Extensions = slices.Clone(log.Data), slices.Clone(log.Extensions)
	m.entries = append(m.entries, entry)
	return nil
}

func (l memoryLog) DeleteRange(from, to uint64) error {
	return l.user.use(func(m *memory) error {
		if len(m.entries) == 0 || to < m.first || from > m.last() {
			return nil
		}
		from, to := max(from, m.first), min(to, m.last())
		switch {
		case from == m.first:
			// A copy, so that what is deleted is let go.
			m.entries = slices.Clone(m.entries[to-m.first+1:])
			m.first = to + 1
		case to == m.last():
			m.entries = slices.Delete(m.entries, int(from-m.first), len(m.entries))
		default:
			return fmt.Errorf("entries %d to %d are in the middle of the log", from, to)
		}
		return nil
	})
}

type memoryStable struct{ user *memoryUser }

func (s memoryStable) Set(key, value []byte) error {
	return s.user.use(func(m *memory) error {
		m.values[string(key)] = slices.Clone(value)
		return nil
	})
}

func (s memoryStable) Get(key []byte) (value []byte, err error) {
	err = s.user.use(func(m *memory) error {
		stored, found := m.values[string(key)]
		if !found {
			return errNotFound
		}
		value = append([]byte{}, stored...)
		return nil
	})
	return value, err
}

func (s memoryStable) SetUint64(key []byte, n uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, n))
}

func (s memoryStable) GetUint64(key []byte) (uint64, error) {
	value, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	if len(value) != 8 {
		return 0, fmt.Errorf("%q has %d bytes and is no number", key, len(value))
	}
	return binary.BigEndian.Uint64(value), nil
}

// retainSnapshots is how many snapshots are kept: one to fall back to.
const retainSnapshots = 2

type memorySnapshot struct {
	meta raft.SnapshotMeta
	data []byte
}

type memorySnapshots struct{ user *memoryUser }

func (s memorySnapshots) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	sink := &memorySink{user: s.user}
	sink.meta = raft.SnapshotMeta{
		Version:            version,
		Index:              index,
		Term:               term,
		Configuration:      configuration.Clone(),
		ConfigurationIndex: configurationIndex,
	}
	err := s.user.use(func(m *memory) error {
		m.created++
		sink.meta.ID = fmt.Sprintf("%d-%d-%d", term, index, m.created)
		return nil
	})
	return sink, err
}

func (s memorySnapshots) List() (metas []*raft.SnapshotMeta, err error) {
	err = s.user.use(func(m *memory) error {
		for _, snapshot := range m.snapshots {
			meta := snapshot.meta
			metas = append(metas, &meta)
		}
		return nil
	})
	return metas, err
}

func (s memorySnapshots) Open(id string) (meta *raft.SnapshotMeta, source io.ReadCloser, err error) {
	err = s.user.use(func(m *memory) error {
		at := slices.IndexFunc(m.snapshots, func(s *memorySnapshot) bool { return s.meta.ID == id })
		if at < 0 {
			return fmt.Errorf("snapshot %s: %w", id, fs.ErrNotExist)
		}
		found := m.snapshots[at].meta
		meta, source = &found, &memorySource{Reader: bytes.NewReader(m.snapshots[at].data)}
		return nil
	})
	return meta, source, err
}

// memorySource is a snapshot being read. It is as strict as a file, so that what
// runs on memory runs on a disk.
type memorySource struct {
	*bytes.Reader
	closed bool
}

// Close ends the reading; a second time it is an error.
func (s *memorySource) Close() error {
	if s.closed {
		return fs.ErrClosed
	}
	s.closed = true
	return nil
}

// memorySink is a snapshot being written. It is not listed before it is closed.
type memorySink struct {
	user *memoryUser
	meta raft.SnapshotMeta
	data bytes.Buffer
	done bool // closed or cancelled; both can be called again
}

func (s *memorySink) ID() string { return s.meta.ID }

func (s *memorySink) Write(p []byte) (n int, err error) {
	err = s.user.use(func(*memory) error {
		n, err = s.data.Write(p)
		return err
	})
	return n, err
}

func (s *memorySink) Close() error {
	return s.user.use(func(m *memory) error {
		if s.done {
			return nil
		}
		s.done = true
		s.meta.Size = int64(s.data.Len())
		m.snapshots = slices.Insert(m.snapshots, 0, &memorySnapshot{meta: s.meta, data: s.data.Bytes()})
		// The node's own snapshot can finish after a newer one from the leader.
		slices.SortStableFunc(m.snapshots, func(a, b *memorySnapshot) int {
			return cmp.Or(cmp.Compare(b.meta.Term, a.meta.Term), cmp.Compare(b.meta.Index, a.meta.Index))
		})
		m.snapshots = m.snapshots[:min(len(m.snapshots), retainSnapshots)]
		return nil
	})
}

func (s *memorySink) Cancel() error {
	s.done = true
	return nil
}
