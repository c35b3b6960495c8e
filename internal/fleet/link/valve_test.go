package link

import (
	"io"
	"testing"
	"testing/synctest"
)

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func TestValveStopsAReadBelowIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v, returned := NewValve(), make(chan int, 1)
		bottom, client := io.Pipe()
		go v.ReadThrough(readerFunc(func(p []byte) (int, error) {
			n, err := v.ReadBelow(bottom, p)
			returned <- n
			return n, err
		}), make([]byte, 10))
		<-v.Shut()
		io.WriteString(client, "abc")
		synctest.Wait()
		if len(returned) > 0 {
			t.Fatal("the read has passed a shut valve")
		}
		v.Open()
		if n := <-returned; n != 3 {
			t.Errorf("the read has returned %d bytes, want 3", n)
		}
	})
}

// At the end of a body, net/http starts to read the connection while middleware is still running.
func TestValveIgnoresOtherGoroutines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := NewValve()
		bottom, client := io.Pipe()
		defer client.Close()
		v.ReadThrough(readerFunc(func([]byte) (int, error) {
			go v.ReadBelow(bottom, make([]byte, 1))
			synctest.Wait()
			if len(v.Shut()) > 0 {
				t.Error("the valve offers to stop a read that is above it")
			}
			return 0, io.EOF
		}), nil)
	})
}
