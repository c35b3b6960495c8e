package main

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// A preset is a server that --server accepts by its name, instead of a command.
type preset struct {
	command   string
	programs  []string // must be in one directory, so that they have the same version
	debian    string   // the package that has the programs
	versions  string   // matches the directories VERSION/bin that are searched after PATH
	variables string   // the prefix of the variables that would change the server's settings

	refusesRoot bool                  // see [dropRoot]
	isStarting  func(dir string) bool // reports whether a server that listens still refuses clients; may be nil
}

var presets = map[string]*preset{
	"postgres": {
		// A kill leaves the page cache intact, so the server loses nothing without fsync.
		command: `export PGDATA="$` + dataEnv + `"
			test -f "$PGDATA/PG_VERSION" || initdb --no-sync --username postgres --auth trust --locale C --encoding UTF8 || exit
			exec postgres -h 127.0.0.1 -p {port} -k "" -c fsync=off -c max_connections=300`,
		programs: []string{"initdb", "postgres"}, debian: "postgresql", versions: "/usr/lib/postgresql/*/bin", variables: "PG",
		refusesRoot: true, isStarting: postgresIsStarting,
	},
	"redis": {
		command:  "redis-server --bind 127.0.0.1 --port {port} --dir {dir} --appendonly yes --appendfsync always",
		programs: []string{"redis-server"}, debian: "redis-server", variables: "REDIS_",
	},
	"etcd": {
		command: "etcd --data-dir {dir} --listen-client-urls http://{addr} --advertise-client-urls http://{addr} " +
			"--listen-peer-urls http://{addr2} --initial-advertise-peer-urls http://{addr2} --initial-cluster default=http://{addr2}",
		programs: []string{"etcd"}, debian: "etcd-server", variables: "ETCD_",
	},
}

// dataEnv has the directory of a server that refuses to run as root.
const dataEnv = "JEPSEN_LITE_SERVER_DATA"

// locate returns the directory of the server's programs. It prefers PATH, and then the newest version.
func (p *preset) locate() (string, error) {
	installed, _ := filepath.Glob(p.versions) // The pattern is valid.
	slices.SortFunc(installed, func(a, b string) int { return cmp.Compare(versionOf(b), versionOf(a)) })
	for _, dir := range append(filepath.SplitList(os.Getenv("PATH")), installed...) {
		lacks := func(program string) bool {
			_, err := exec.LookPath(filepath.Join(dir, program))
			return err != nil
		}
		if filepath.IsAbs(dir) && !slices.ContainsFunc(p.programs, lacks) {
			return dir, nil
		}
	}
	return "", fmt.Errorf("no directory in PATH has %s: install the server, as with 'apt-get install %s', or add its directory to PATH", strings.Join(p.programs, " and "), p.debian)
}

func versionOf(bin string) float64 {
	version, _ := strconv.ParseFloat(filepath.Base(filepath.Dir(bin)), 64) // Any other name counts as the oldest.
	return version
}

// environment adapts env for a server with its programs in bin and its data in dir. It also replaces
// the locale, because PostgreSQL and Redis do not start with one that is not installed.
func (p *preset) environment(env []string, bin, dir string) []string {
	env = slices.DeleteFunc(env, func(entry string) bool {
		return strings.HasPrefix(entry, p.variables) && !strings.HasPrefix(entry, "ETCD_UNSUPPORTED_ARCH=")
	})
	if p.refusesRoot {
		env = append(env, dataEnv+"="+dir)
	}
	return append(env, "LC_ALL=C", "PATH="+bin+string(filepath.ListSeparator)+os.Getenv("PATH"))
}

// postgresIsStarting reads the status in the lock file, which a new server replaces before it listens.
func postgresIsStarting(dir string) bool {
	text, _ := os.ReadFile(filepath.Join(dir, "postmaster.pid")) // A missing file has no status.
	return !strings.Contains(string(text), "\nready")
}
