package relay_test

import (
	"errors"
	"io"
	"syscall"
	"testing"
	"time"
)

// A held message outlives the other connections, and arrives after its release.
func TestInterceptHoldsOneConnection(t *testing.T) {
	p := newPair(t)
	held, released := make(chan string), make(chan struct{})
	stop := p.net.Intercept("a", "b", func(conn string, data []byte) {
		if string(data) == "w" {
			held <- conn
			<-released
		}
	})
	writer, store := p.connect()
	holder, lock := p.connect()
	p.send(writer, "w")
	conn := <-held
	p.send(holder, "l")
	read := func(c io.Reader) (string, error) {
		data := make([]byte, 1)
		n, err := c.Read(data)
		return string(data[:n]), err
	}
	store.SetDeadline(time.Now().Add(time.Minute))
	lock.SetDeadline(time.Now().Add(time.Minute))
	if got, err := read(lock); got != "l" {
		t.Errorf("the other connection carried %q, %v", got, err)
	}
	p.net.Disconnect("a", "b", []string{conn})
	if got, err := read(lock); err == nil {
		t.Errorf("the other connection is still open, and carried %q", got)
	}
	close(released)
	if got, err := read(store); got != "w" {
		t.Errorf("the spared connection carried %q, %v", got, err)
	}
	stop()
	p.send(writer, "w")
	if got, err := read(store); got != "w" {
		t.Errorf("after stop, it carried %q, %v", got, err)
	}
}

func TestDisconnectOnlyLosesAHeldMessage(t *testing.T) {
	p := newPair(t)
	held := make(chan string)
	released := make(chan struct{})
	p.net.Intercept("a", "b", func(conn string, data []byte) {
		if string(data) == "w" {
			held <- conn
			<-released
		}
	})
	writer, store := p.connect()
	holder, lock := p.connect()
	p.send(writer, "w")
	p.net.DisconnectOnly("a", "b", []string{<-held})
	close(released)
	p.send(holder, "l")
	store.SetDeadline(time.Now().Add(time.Minute))
	lock.SetDeadline(time.Now().Add(time.Minute))
	data := make([]byte, 1)
	if n, err := store.Read(data); n > 0 || !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the listed connection carried %q with the error %v, want a reset", data[:n], err)
	}
	if n, err := lock.Read(data); string(data[:n]) != "l" {
		t.Errorf("the other connection carried %q, %v", data[:n], err)
	}
}
