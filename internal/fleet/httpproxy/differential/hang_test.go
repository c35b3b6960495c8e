package differential_test

import (
	"go/version"
	"runtime"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/longtest"
)

// Since lockingGo, net/http needs the lock of a body with Expect to send a header.
const lockingGo = "go1.26.11"

// isSince reports whether the test was built with a release of Go or a later one.
func isSince(release string) bool {
	built := strings.Fields(runtime.Version())[0]
	return !version.IsValid(built) || version.Compare(built, release) >= 0
}

// combine returns every draw that has one choice from each list. With -short, it returns only some of them.
func combine(lists ...[]string) (draws []draw) {
	all := []string{""}
	for _, choices := range lists {
		var longer []string
		for _, words := range all {
			for _, choice := range choices {
				longer = append(longer, words+" "+choice)
			}
		}
		all = longer
	}
	for i, words := range all {
		if !testing.Short() || i%11 == 0 {
			draws = append(draws, strings.Fields(words))
		}
	}
	return draws
}

var (
	servers  = []string{"", "fleet=nowrap", "fleet=bare"}
	wrappers = []string{"", "out=maxbytes:9000000", "out=otel reads=goroutine", "out=otel reads=ahead"}
	// The handler's first step gives the forward time to wait for the client.
	responses = []string{
		"do=work:100 do=duplex do=flush do=write:100 do=flush do=read",
		"do=work:100 do=status:103 do=status:103 do=duplex do=flush do=read",
		"do=work:100 do=status:404 do=write:20000",
		"do=work:100 do=duplex do=flush do=panic",
	}
)

// The client sends half of its body, waits in vain for the end of the response, and leaves.
func TestRequestEndsOnceItsClientHasLeft(t *testing.T) {
	routes := []string{"via=other", "via=heir wait=move", "wait=open"}
	requests := []string{"", "proto=2", "expect=100", "expect=mixed tls=client", "expect=100 out=hide"}
	all := combine([]string{"body=2000 frame=chunked send=half client=tires"}, routes, servers, requests, wrappers, responses)
	// The sample has every 11th draw. That step divides the length of no list, so every choice occurs.
	for i := 0; i < len(all); i += longtest.Draws(1, 11) {
		d := all[i]
		got := play(t, d, (*world).startFleet)
		if got.returned > tireAfter+lateness || strings.Contains(got.seen["overlap"], "never returns") {
			t.Errorf("-draw '%v': the request still runs after its client has left", d)
		}
		if text := got.seen["overlap"]; text != "" && !isAccepted(d, difference{"overlap", text, ""}) {
			t.Errorf("-draw '%v': %s", d, text)
		}
	}
}

// The client sends half of its body, and no more.
func TestHeaderWaitsAtMostOneSecond(t *testing.T) {
	requests := []string{"", "proto=2"}
	if !isSince(lockingGo) {
		requests = append(requests, "expect=100")
	}
	for _, d := range combine([]string{"via=other body=2000 frame=chunked send=half client=tires"}, servers, requests, wrappers, responses[:3]) {
		wantResponseBy(t, d, 1200*time.Millisecond)
	}
}

// A response that is complete needs no further bytes of the client, whatever the version of Go.
func TestCompleteResponseDoesNotWaitForTheClient(t *testing.T) {
	for _, d := range combine([]string{"expect=100 body=2000 frame=chunked send=half client=tires"}, servers, wrappers, responses[2:3]) {
		wantResponseBy(t, d.with(draw{"via=other"}), lateness)
	}
	for _, words := range []string{"via=other out=hide", "via=other frame=chunked out=noexpect", "wait=open fleet=bare"} {
		wantResponseBy(t, strings.Fields(words+" expect=100 body=20000 send=half client=tires "+responses[2]), 3*time.Second+lateness)
	}
}

func wantResponseBy(t *testing.T, d draw, limit time.Duration) {
	t.Helper()
	seen := play(t, d, (*world).startFleet).seen
	if at, err := time.ParseDuration(seen["responded"]); err != nil || at > limit || seen["status"] == "503" {
		t.Errorf("-draw '%v': the header arrives at %q with the status %q, want the handler's by %v", d, seen["responded"], seen["status"], limit)
	}
}

// The server still has its lock if middleware removes the header.
func TestRemovedExpect(t *testing.T) {
	for _, d := range combine([]string{"body=2000 frame=chunked send=stall expect=100 out=noexpect out=otel"}, []string{"via=other"}, servers[:2], responses) {
		if seen := play(t, d, (*world).startFleet).seen; seen["overlap"] != "" || seen["responded"] == "" {
			t.Errorf("-draw '%v': the header arrives at %q, with the overlap %q", d, seen["responded"], seen["overlap"])
		}
	}
}

// Without Connection: close or full-duplex mode, every version of the server needs the body's lock for a header.
func TestRemovedConnectionClose(t *testing.T) {
	for _, writer := range []string{"", "out=hide"} {
		wantResponseBy(t, strings.Fields("via=other body=2000 frame=chunked send=half client=tires out=keepalive "+writer+
			" out=otel do=work:100 do=write:1310720"), lateness)
	}
}

// The attempt waits for a 1xx response that is being relayed, so the cancellation must end that response's pause.
func TestClientLeavesDuringAHint(t *testing.T) {
	d := strings.Fields("via=other body=2000 frame=chunked send=half client=leaves out=otel reads=goroutine do=work:100 do=status:103 do=read")
	if got := play(t, d, (*world).startFleet); got.returned > leaveAfter+100*time.Millisecond {
		t.Errorf("the request has ended at %v, and its client has left at %v", got.returned, leaveAfter)
	}
}

// Without Fleet.Listener, the wait's read sends status 100. The race detector must find it ordered before status 103.
func TestHintFollowsTheContinueOfAWait(t *testing.T) {
	for _, words := range []string{"", "tls=client", "send=stall", "send=stall tls=client", "send=trickle"} {
		wantEqual(t, words+" wait=open fleet=bare body=2000 expect=100 do=status:103 do=read")
	}
}

// The owner cannot send status 100 through its middleware, and the handler never reads.
func TestStreamDoesNotWaitForAnUninvitedBody(t *testing.T) {
	for _, words := range []string{"do=status:200", "out=maxbytes:9000000 do=status:200", "out=maxbytes:9000000 do=status:403"} {
		d := draw(strings.Fields("via=other body=2000 frame=chunked expect=100 client=obeys out=flushonly " + words + " do=flush do=work:100 do=write:100"))
		seen := play(t, d, (*world).startFleet).seen
		if end, err := time.ParseDuration(seen["end"]); err != nil || end > lateness {
			t.Errorf("-draw '%v': the response ends at %q with the status %q, want its end by %v", d, seen["end"], seen["status"], lateness)
		}
	}
}
