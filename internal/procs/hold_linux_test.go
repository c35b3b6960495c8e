package procs_test

import (
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"example.com/tenure/internal/procs"
	"example.com/tenure/jepsen-lite/child"
)

// A writer repeats two steps: it appends a byte to its standard output, which stands for a
// lease check, and then writes to its store.
func TestMain(m *testing.M) {
	network, addr, isWriter := strings.Cut(os.Getenv("WRITER"), " ")
	if !isWriter {
		os.Exit(m.Run())
	}
	var write func()
	if network == "sqlite" {
		f, _ := os.Create(addr)
		write = func() {
			unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: 120, Len: 1})
			f.WriteString("x")
			unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_UNLCK, Start: 120, Len: 1})
		}
	} else if network == "file" {
		write = func() {
			os.WriteFile(addr+".new", []byte("x"), 0o600)
			os.Rename(addr+".new", addr)
		}
	} else if network == "steps" {
		c, _ := net.Dial("tcp", addr)
		write = func() {
			c.Write([]byte("lock,"))
			c.Write([]byte("get,"))
			(&net.Buffers{[]byte("set "), []byte("7,")}).WriteTo(c)
		}
	} else {
		c, _ := net.Dial(network, addr)
		write = func() { c.Write([]byte("x")) }
	}
	for range time.Tick(time.Millisecond) {
		done := make(chan struct{})
		go func() {
			runtime.LockOSThread() // the thread exits, as in a server with a thread per request
			defer close(done)
			os.Stdout.WriteString("x")
			write()
		}()
		<-done
	}
}

func TestHoldWrites(t *testing.T) {
	for _, network := range []string{"tcp", "unix", "sqlite"} {
		t.Run(network, func(t *testing.T) {
			dir := t.TempDir()
			checks, store := create(t, filepath.Join(dir, "checks")), create(t, filepath.Join(dir, "db-shm"))
			addr := map[string]string{"tcp": "127.0.0.1:0", "unix": filepath.Join(dir, "s"), "sqlite": store.Name()}[network]
			if network != "sqlite" {
				l, err := net.Listen(network, addr)
				if err != nil {
					t.Fatal(err)
				}
				defer l.Close()
				addr = l.Addr().String()
				go func() {
					if c, err := l.Accept(); err == nil {
						defer c.Close()
						io.Copy(struct{ io.Writer }{store}, c)
					}
				}()
			}
			cmd := exec.Command(os.Args[0])
			cmd.Env, cmd.Stdout = append(os.Environ(), "WRITER="+network+" "+addr), checks
			writer, err := child.Start(cmd)
			if err != nil {
				t.Fatal(err)
			}
			defer writer.Kill()
			await(t, "the first write", func() bool { return size(store) > 0 })

			target := procs.Target{Processes: procs.IDs{writer.Pid()}, Dir: "/nowhere", Limit: time.Minute}
			release, servers, err := procs.HoldWrites(target)
			if err != nil && strings.Contains(err.Error(), unix.EPERM.Error()) {
				t.Skipf("this system forbids ptrace: %v", err)
			} else if err != nil {
				t.Fatal(err)
			}
			defer release()
			_, port, _ := net.SplitHostPort(addr)
			if want := map[string]string{"tcp": "port " + port, "unix": "a Unix socket"}[network]; strings.Join(servers, "") != want {
				t.Errorf("held a write to %q, want %q", servers, want)
			}
			if err := writer.Stop(); err != nil {
				t.Fatal(err)
			}
			checked := size(checks)
			await(t, "the earlier writes", func() bool { return size(store) >= checked-1 })
			time.Sleep(50 * time.Millisecond)
			if size(checks) != checked || size(store) != checked-1 {
				t.Errorf("%d checks and %d writes, want %d and one less", size(checks), size(store), checked)
			}
			if err := unix.FcntlFlock(store.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: 120, Len: 1}); err != nil {
				t.Errorf("the held writer has the lock: %v", err)
			}
			release()
			if err := writer.Continue(); err != nil || writer.Ended() {
				t.Fatalf("the writer has exited: %v", err)
			}
			await(t, "later writes", func() bool { return size(store) > checked })

			// Peers and private files are no store.
			target.Ports, target.Dir = []string{port}, dir
			if network != "unix" {
				if release, _, err := procs.HoldWrites(target); err == nil {
					release()
					t.Error("held a write that does not go to a store")
				}
			}
		})
	}
}

// Among other system calls, the tracer selects one that fills a new file or sends a write.
func TestHoldWritesSelectsTheWrite(t *testing.T) {
	dir := t.TempDir()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	received := create(t, filepath.Join(t.TempDir(), "received"))
	go func() {
		if c, err := l.Accept(); err == nil {
			defer c.Close()
			io.Copy(struct{ io.Writer }{received}, c)
		}
	}()
	for writer, isHeld := range map[string]func() bool{
		"file " + dir + "/k": func() bool {
			info, err := os.Stat(dir + "/k.new")
			return err == nil && info.Size() == 0
		},
		"steps " + l.Addr().String(): func() bool {
			text, _ := os.ReadFile(received.Name())
			return strings.HasSuffix(string(text), "get,")
		},
	} {
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), "WRITER="+writer)
		p, err := child.Start(cmd)
		if err != nil {
			t.Fatal(err)
		}
		defer p.Kill()
		if strings.HasPrefix(writer, "steps") {
			await(t, "the connection", func() bool { return size(received) > 0 })
		} else {
			await(t, "the first file", func() bool { _, err := os.Stat(dir + "/k"); return err == nil })
		}
		release, servers, err := procs.HoldWrites(procs.Target{
			Processes: procs.IDs{p.Pid()}, Dir: "/nowhere", Shared: dir, Limit: time.Minute,
			IsWrite: func(message []byte) bool { return string(message) == "set 7," },
		})
		if errors.Is(err, errors.ErrUnsupported) {
			t.Skipf("this system forbids ptrace: %v", err)
		} else if err != nil || len(servers) > 0 {
			t.Fatalf("%s: held a message to %q, with the error %v; want a known write", writer, servers, err)
		}
		await(t, "the held write of "+writer, isHeld)
		release()
	}
}

func create(t *testing.T, path string) *os.File {
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

func size(f *os.File) int64 {
	info, _ := os.Stat(f.Name())
	return info.Size()
}

func await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !holds(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited a minute for %s", what)
		}
	}
}
