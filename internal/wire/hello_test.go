package wire

import (
	"bytes"
	"context"
	"errors"
	"io"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/internal/wire/wiretest"
)

var (
	n1 = Hello{Purpose: PurposeRaft, ClusterID: "c1", NodeID: "n1", Incarnation: "i1", Addr: "n1:7400", FormatVersion: 3}
	n2 = Hello{Purpose: PurposeRaft, ClusterID: "c1", NodeID: "n2", Incarnation: "i2", Addr: "n2:7400", FormatVersion: 3}
)

// exchange runs both sides of a greeting and returns what each learnt.
func exchange(t *testing.T, dialler, acceptor Hello, judge func(self, peer Hello) *Refused) (atDialler, atAcceptor Hello, err error) {
	t.Helper()
	near, far := wiretest.Pipe()
	defer near.Close()
	defer far.Close()
	accepted := make(chan Hello, 1)
	go func() {
		peer, err := ReadHello(far)
		if err != nil {
			t.Error(err)
		}
		if err := Answer(far, acceptor, judge(acceptor, peer)); err != nil {
			t.Error(err)
		}
		accepted <- peer
	}()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	atDialler, err = Greet(ctx, near, dialler)
	return atDialler, <-accepted, err
}

// Each end learns all that the other says of itself, and the connection is then
// without a deadline and at the byte after the hello.
func TestGreet(t *testing.T) {
	dialler := n1
	dialler.ExpectID, dialler.ExpectIncarnation = "n2", "i2"
	atDialler, atAcceptor, err := exchange(t, dialler, n2, Check)
	if err != nil {
		t.Fatal(err)
	}
	dialler.ProtocolVersion = Version
	if !reflect.DeepEqual(atAcceptor, dialler) {
		t.Errorf("the acceptor got %+v, want %+v", atAcceptor, dialler)
	}
	want := n2
	want.ProtocolVersion = Version
	if !reflect.DeepEqual(atDialler, want) {
		t.Errorf("the dialler got %+v, want %+v", atDialler, want)
	}
}

// change returns a hello with a change.
func change(h Hello, change func(*Hello)) Hello {
	change(&h)
	return h
}

// Every reason for which two ends don't belong together is found, whichever of
// the two looks for it, and the dialler learns code, message and who it met.
func TestRefusals(t *testing.T) {
	api := func(h *Hello) { h.Purpose = PurposeAPI }
	tests := []struct {
		name              string
		dialler, acceptor Hello
		code              Code
		says              string
	}{
		{"fine", n1, n2, CodeOK, ""},
		{"a client", Hello{Purpose: PurposeAPI}, n2, CodeOK, ""},
		{"bootstrap", change(n1, func(h *Hello) { api(h); h.ClusterID = "" }), change(n2, func(h *Hello) { h.ClusterID = "" }), CodeOK, ""},
		{"joining", change(n1, func(h *Hello) { api(h); h.ClusterID = "" }), n2, CodeOK, ""},
		{"to itself", change(n1, api), n1, CodeOK, ""},
		{"other cluster", n1, change(n2, func(h *Hello) { h.ClusterID = "c9" }), CodeOtherCluster, "c9"},
		{"a client of another cluster", Hello{Purpose: PurposeAPI, ClusterID: "c9"}, n2, CodeOtherCluster, "c9"},
		{"other node", change(n1, func(h *Hello) { h.ExpectID = "n3" }), n2, CodeOtherNode, "n3"},
		{"wrong incarnation", change(n1, func(h *Hello) { h.ExpectIncarnation = "i9" }), n2, CodeOtherIncarnation, "i9"},
		{"two of one name", change(n1, api), change(n2, func(h *Hello) { h.NodeID = "n1" }), CodeOtherNode, "two nodes are called n1"},
		{"raft without a cluster", change(n1, func(h *Hello) { h.ClusterID = "" }), n2, CodeNotMember, "once it has a cluster"},
		{"raft to a node without a cluster", n1, change(n2, func(h *Hello) { h.ClusterID = "" }), CodeNotMember, "once it has a cluster"},
		{"raft without an address", change(n1, func(h *Hello) { h.Addr = "" }), n2, CodeOtherNode, "an address"},
		{"raft to itself", n1, n1, CodeOtherNode, "itself"},
		{"unknown purpose", change(n1, func(h *Hello) { h.Purpose = 7 }), n2, CodePurpose, "purpose 7"},
		{"nobody answers", n1, change(n2, func(h *Hello) { h.Incarnation = "" }), CodeOtherNode, "has no node id"},
	}
	blind := func(_, _ Hello) *Refused { return nil }
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			_, _, err := exchange(t, test.dialler, test.acceptor, Check)
			checkRefusal(t, err, test.code, test.says)
			if test.dialler.Addr != "" && test.code != CodePurpose { // else only the acceptor can know
				_, _, err = exchange(t, test.dialler, test.acceptor, blind)
				checkRefusal(t, err, test.code, test.says)
			}
		})
	}
}

func checkRefusal(t *testing.T, err error, code Code, says string) {
	t.Helper()
	var refused *Refused
	if code == CodeOK {
		if err != nil {
			t.Errorf("got %v", err)
		}
		return
	}
	if !errors.As(err, &refused) || refused.Code != code || !strings.Contains(err.Error(), says) || refused.Peer.ProtocolVersion != Version {
		t.Errorf("got %v, want %v and %q", err, code, says)
	}
}

// A node may refuse for reasons of its own; message and code arrive.
func TestRefusedByTheNode(t *testing.T) {
	_, _, err := exchange(t, n1, n2, func(_, peer Hello) *Refused {
		return &Refused{Code: CodeRemoved, Message: "n1 was removed\nfrom the cluster" + strings.Repeat("x", 2*maxReason), Peer: peer}
	})
	var refused *Refused
	if !errors.As(err, &refused) || refused.Code != CodeRemoved || !refused.ByPeer || refused.Peer.NodeID != "n2" {
		t.Fatalf("got %v", err)
	}
	if strings.Contains(err.Error(), "\n") || !strings.Contains(err.Error(), "n1 was removed") {
		t.Errorf("the message %q can't go into a log line", err)
	}
}

// A peer of an older protocol is told to upgrade.
func TestOldVersion(t *testing.T) {
	if r := Check(n2, n1); r == nil || r.Code != CodeVersion {
		t.Errorf("a hello of version 0: got %v", r)
	}
	if r := CheckAnswer(n1, n2); r == nil || r.Code != CodeVersion {
		t.Errorf("an answer of version 0: got %v", r)
	}
}

// A peer that never answers costs the dialler its deadline and no more, and a
// cancelled context ends the wait at once.
func TestGreetEnds(t *testing.T) {
	for _, cancelled := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			near, far := wiretest.Pipe()
			defer far.Close()
			defer near.Close()
			ctx, cancel := context.WithCancel(context.Background())
			want := context.Canceled
			if cancelled {
				time.AfterFunc(time.Second, cancel)
			} else {
				ctx, cancel = context.WithTimeout(ctx, time.Second)
				want = context.DeadlineExceeded
			}
			defer cancel()
			started := time.Now()
			_, err := Greet(ctx, near, n1)
			if !errors.Is(err, want) || time.Since(started) != time.Second {
				t.Errorf("after %v: got %v, want %v", time.Since(started), err, want)
			}
		})
	}
}

// What isn't a hello is refused without reading on.
func TestBadHellos(t *testing.T) {
	good := appendHello(nil, n1, nil)
	tests := map[string][]byte{
		"http":      []byte("GET / HTTP/1.1\r\n\r\n"),
		"tls":       {0x16, 3, 1, 2, 0, 1},
		"too long":  append([]byte(Magic), 0xff, 0xff),
		"cut":       good[:len(good)-1],
		"nothing":   nil,
		"a verdict": appendHello(nil, n1, &Refused{Code: CodeBusy}),
		"no JSON":   append([]byte(Magic), 0, 2, '{', '{'),
	}
	for name, bytes := range tests {
		if h, err := ReadHello(strings.NewReader(string(bytes))); err == nil {
			t.Errorf("%s: read as %+v", name, h)
		}
	}
	from := strings.NewReader(string(good) + "what follows")
	if _, err := ReadHello(from); err != nil {
		t.Fatal(err)
	}
	if rest, _ := io.ReadAll(from); string(rest) != "what follows" {
		t.Errorf("left %q", rest)
	}
}

// The bytes of a hello must not change: nodes of different versions meet.
func TestHelloGolden(t *testing.T) {
	dialler := n1
	dialler.ExpectID, dialler.ExpectIncarnation = "n2", "i2"
	golden := map[string][]byte{
		"\x01tnr\x00\x9f" + `{"Purpose":1,"ClusterID":"c1","NodeID":"n1","Incarnation":"i1","Addr":"n1:7400","FormatVersion":3,"ProtocolVersion":1,"ExpectID":"n2","ExpectIncarnation":"i2"}`: appendHello(nil, dialler, nil),
		"\x01tnr\x00\x90" + `{"Purpose":1,"ClusterID":"c1","NodeID":"n2","Incarnation":"i2","Addr":"n2:7400","FormatVersion":3,"ProtocolVersion":1,"Code":6,"Message":"gone"}`:                appendHello(nil, n2, &Refused{Code: CodeRemoved, Message: "gone"}),
		"\x01tnr\x00\x33" + `{"Purpose":2,"FormatVersion":0,"ProtocolVersion":1}`:                                                                                                             appendHello(nil, Hello{Purpose: PurposeAPI}, nil),
	}
	for want, got := range golden {
		if string(got) != want {
			t.Errorf("got  %q\nwant %q", got, want)
		}
	}
}

func FuzzHello(f *testing.F) {
	f.Add(appendHello(nil, n1, nil))
	f.Add(appendHello(nil, n2, &Refused{Code: CodeBusy, Message: "later"}))
	f.Add(append([]byte(Magic), 0, 2, '{', '}'))
	f.Fuzz(func(t *testing.T, p []byte) {
		h, refused, err := readHello(bytes.NewReader(p))
		if err != nil {
			return
		}
		if h.ProtocolVersion != Version {
			return // the encoder writes its own
		}
		encoded := appendHello(nil, h, refused)
		if len(encoded) > maxHello {
			return // escapes made it longer
		}
		again, refusedAgain, err := readHello(bytes.NewReader(encoded))
		if err != nil || !reflect.DeepEqual(again, h) || (refused == nil) != (refusedAgain == nil) {
			t.Fatalf("read %+v, %v; again %+v, %v, %v", h, refused, again, refusedAgain, err)
		}
	})
}
