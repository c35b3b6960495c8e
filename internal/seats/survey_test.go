package seats

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/wire/dnstest"
)

// impersonate accepts the connections to an address, as a sidecar does for a host that has vanished.
func (l *lab) impersonate(addr string, serve func(net.Conn)) (stop func()) {
	name, _, _ := net.SplitHostPort(addr)
	listener, err := l.net.Host(name).Listen(addr)
	l.must(err)
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				serve(conn)
			}()
		}
	}()
	return func() { listener.Close() }
}

func stayFrozen(conn net.Conn) { io.Copy(io.Discard, conn) }

func TestRecoveryBehindProxies(t *testing.T) {
	respond := func(after time.Duration, response string) func(net.Conn) {
		return func(conn net.Conn) {
			time.Sleep(after)
			if _, err := http.ReadRequest(bufio.NewReader(conn)); err == nil {
				io.WriteString(conn, response)
			}
		}
	}
	for name, c := range map[string]struct {
		serve   func(net.Conn)
		refusal string
	}{
		"closes after 10 s": {serve: func(net.Conn) { time.Sleep(10 * time.Second) }},
		"responds with 503": {serve: respond(10*time.Second, "HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain\r\nContent-Length: 0\r\n\r\n")},
		"a busy voter":      {respond(0, "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nContent-Length: 0\r\n\r\n"), "frozen voter"},
		"a frozen voter":    {stayFrozen, "frozen voter"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(l *lab) {
				l.create(3)
				lost := l.voters()[:2]
				l.lose(lost...)
				for _, r := range lost {
					defer l.impersonate(r.cfg.Node.Advertise, c.serve)()
				}
				_, err := l.recover(l.running[0], httpapi.RecoverRequest{})
				if c.refusal != "" {
					l.refused(err, c.refusal)
					return
				}
				l.must(err)
				l.granting(time.Minute)
			})
		})
	}
}

func TestOneFailingSeedBlindsASurvey(t *testing.T) {
	dnstest.Fail(t, func(name string, _ bool) bool { return name == "failing.test." })
	k := &surveyor{cfg: &Config{Seeds: []string{"missing.test.:1", "failing.test.:1"}}}
	if _, err := k.resolve(context.Background(), k.cfg.Seeds); !isOutage(err) {
		t.Errorf("got %v", err)
	}
}

func TestSurveyRemembersAReplicaThatIsOnlySlow(t *testing.T) {
	simulate(t, func(l *lab) {
		started := l.startMany(3)
		asking, slow := started[0], started[1]
		asking.peers.survey(l.Context(), everyone)
		l.isolate(slow)
		l.kill(started[2])
		if late := asking.peers.survey(l.Context(), everyone).late; len(late) != 1 || late[0].ID != slow.ID() {
			l.Errorf("the late replicas are %+v", late)
		}
		time.Sleep(responseMemory)
		if late := asking.peers.survey(l.Context(), everyone).late; len(late) != 0 {
			l.Errorf("after %v, the late replicas are %+v", responseMemory, late)
		}
	})
}
