package cluster

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"runtime"
	"runtime/debug"

	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"

	"example.com/tenure/bench/internal/laps"
	"example.com/tenure/bench/internal/lockers"
)

// A server is what runs in a server process.
type server interface {
	// describe fills in what the server knows of itself.
	describe(s *State)
	close()
}

// Serve is the main function of a server process. It returns when its standard
// input ends.
func Serve(argument string) error {
	var sp spec
	if err := json.Unmarshal([]byte(argument), &sp); err != nil {
		return err
	}
	s, err := open(sp)
	if err != nil {
		return err
	}
	defer s.close()
	return answer(sp, s, os.Stdin, os.Stdout)
}

func open(sp spec) (server, error) {
	switch sp.Kind {
	case Tenure, TenureWAL:
		return openTenure(sp)
	case Embedded:
		return openEmbedded(sp)
	case Etcd:
		return openEtcd(sp)
	}
	return nil, fmt.Errorf("a server of kind %q", sp.Kind)
}

// answer answers questions, a line each, until there are no more.
func answer(sp spec, s server, in io.Reader, out io.Writer) error {
	lines, encoder := bufio.NewScanner(in), json.NewEncoder(out)
	for lines.Scan() {
		var q question
		if err := json.Unmarshal(lines.Bytes(), &q); err != nil {
			return err
		}
		if q.Profile != "" {
			go Profile(q.Profile)
		}
		lap, err := lock(s, q.Locks)
		if err != nil {
			return err
		}
		st := state(sp, s, q)
		st.Lap = lap
		if err := encoder.Encode(st); err != nil {
			return err
		}
	}
	return lines.Err()
}

// lock runs a load, if there is one.
func lock(s server, load *lockers.Load) (laps.Lap, error) {
	if load == nil {
		return laps.Lap{}, nil
	}
	switch s := s.(type) {
	case embeddedServer:
		return load.OnTenure(s.replica.Locks())
	case etcdServer:
		return load.OnEtcd(v3client.New(s.etcd.Server))
	}
	return laps.Lap{}, fmt.Errorf("a server of type %T has no locks", s)
}

func state(sp spec, s server, q question) State {
	var m runtime.MemStats
	if q.Collect {
		debug.FreeOSMemory()
		runtime.GC()
	}
	runtime.ReadMemStats(&m)
	st := State{Heap: m.HeapAlloc, CPU: int64(ProcessorTime()), Written: written(), Disk: folderSize(sp.Dir)}
	s.describe(&st)
	return st
}
