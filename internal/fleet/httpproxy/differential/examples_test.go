package differential_test

import (
	"strings"
	"testing"
)

// These draws must be equal, although a pattern of the accepted list may match a difference in them.
var examples = map[string][]string{
	"no read outlasts Handle": {
		"via=other body=2000 frame=chunked send=stall out=otel do=status:404",
		"via=other fleet=bare body=2000 frame=chunked send=stall out=otel do=status:404",
		"via=other proto=2 body=2000 frame=chunked send=duplex out=hide out=otel do=read:10 do=status:404",
		"via=other body=2000 frame=chunked send=stall out=timeout out=otel do=status:404",
	},
	"no read runs with the header": {
		"via=other body=2000 frame=chunked send=stall out=otel do=status:103 do=read",
		"via=other body=2000 frame=chunked send=stall out=otel do=duplex do=flush do=read do=trailer",
		"via=other body=2000 frame=chunked send=stall out=otel do=duplex do=flush do=work:100 do=write:100 do=flush do=read",
		"via=other proto=2 body=300000 encoding=gzip send=stall out=gunzip out=unsized do=flush do=read",
		"wait=move fleet=bare body=2000 frame=chunked send=trickle out=otel do=read",
		"via=other body=2000 expect=100 send=trickle do=status:103 do=read",
		"via=other fleet=bare body=2000 expect=100 send=trickle do=status:103 do=read",
		"wait=open body=100 send=stall out=headers out=otel do=outerheader",
	},
	"no read runs with the handler": {
		"wait=move via=heir body=2000 frame=chunked send=duplex out=otel do=duplex do=flush do=read",
		"wait=move via=heir tls=client body=2000 frame=chunked send=duplex out=otel do=duplex do=flush do=read",
		"wait=move via=heir proto=2 body=2000 frame=chunked send=duplex out=otel do=duplex do=flush do=read",
		"wait=move via=heir body=2000 frame=chunked send=duplex out=otel do=flush",
		"wait=open fleet=bare body=2000 send=trickle out=otel do=read",
		"wait=move via=heir body=2000 frame=chunked send=trickle out=otel reads=goroutine do=work:2100 do=read",
		// Another goroutine waits for the client while the last read is still inside the middleware.
		"wait=move via=heir body=2000 frame=chunked out=verify:7500 do=work:2100",
		"wait=move via=heir body=2000 frame=chunked out=otel reads=ahead out=verify:7500 do=work:2100",
	},
	"a panic in a read ends only its request": {
		"wait=open body=30000 out=fragile do=read",
		"wait=open fleet=bare body=30000 out=fragile do=read",
		"wait=open fleet=bare body=30000 out=recover out=fragile do=read",
		"wait=open fleet=bare body=30000 out=fragile do=read:100",
		"via=other body=30000 frame=chunked out=recover out=fragile do=read",
	},
	"an abandoned write does not start": {
		"wait=crash body=20000 client=leaves out=otel do=read",
		"wait=crash fleet=bare body=20000 frame=chunked client=leaves out=otel do=read",
		"wait=open tls=client body=1048576 client=leaves do=read",
		"wait=open via=other tls=mutual body=20000 client=leaves do=read",
		"wait=open body=100 client=leaves out=deadlines:300 do=read",
		"wait=open tls=client body=20000 client=leaves out=deadlines:300 do=read",
		"wait=queue body=20000 frame=trailer client=leaves do=read",
		"wait=queue fleet=bare body=20000 client=leaves do=read",
		"wait=move via=other body=700000 frame=chunked client=leaves do=read",
		"wait=move via=other fleet=bare body=700000 frame=chunked client=leaves out=otel do=read",
	},
	"a full-duplex client is served": {
		"via=other fleet=bare body=2000 frame=chunked send=duplex out=otel do=duplex do=flush do=read",
		"via=other fleet=nowrap body=2000 frame=chunked send=duplex out=otel do=duplex do=flush do=read",
		"via=other proto=2 body=2000 frame=chunked send=duplex out=otel do=duplex do=flush do=read",
		"via=other fleet=nowrap proto=2 body=2000 frame=chunked send=duplex do=duplex do=flush do=read",
		"wait=open body=2000 frame=chunked send=duplex out=otel do=duplex do=flush do=read",
		"wait=open fleet=bare body=2000 frame=chunked send=duplex do=duplex do=flush do=read",
	},
	"a silent client is served": {
		"wait=open server=writetimeout body=300000 send=stall out=timeout out=otel do=status:201",
		"wait=open fleet=bare body=300000 send=stall do=status:201",
		"wait=open body=100 expect=100 do=status:404",
	},
	"a wait uses up no timeout, and lifts none": {
		"wait=open server=writetimeout do=work:2100 do=status:201",
		"wait=open server=writetimeout out=deadlines:60000 do=work:16100 do=status:201",
		"wait=open server=readtimeout body=2000 send=stall out=deadlines:60000 do=read",
		"wait=open body=2000 send=stall out=deadlines:300 do=read",
		"wait=open body=2000 send=stall readby=300ms do=read",
		"wait=open body=2000 send=stall readby=8s do=read",
		"wait=open server=readtimeout body=2000 send=stall out=otel do=read",
		"wait=open server=readtimeout body=2000 out=signature do=work:16100 do=query",
	},
	"a flushed 404 is relayed": {"via=other out=hide do=status:404 do=write:100 do=flush"},
	"a body is decompressed once": {
		"via=other body=1000 encoding=gzip out=inflate do=read",
		"via=other body=1000 encoding=gzfile out=inflate do=read",
		"via=other fleet=bare body=1000 encoding=gzfile frame=chunked out=otel out=inflate do=read",
		"via=other body=1000 encoding=gzfile out=inflate out=otel do=read",
		"via=other body=1000 encoding=gzip frame=chunked out=inflate out=otel do=read",
		"via=other body=1000 encoding=gzip frame=chunked expect=100 out=inflate out=otel do=read",
		"via=other body=1310720 encoding=gzip out=inflate out=otel do=read",
		"via=other body=1310720 encoding=gzfile out=inflate do=read",
		"via=other body=1000 encoding=mislabelled out=otel do=read",
		"via=other body=1000 encoding=gzip out=otel in=gunzip do=read",
		"via=other body=1000 encoding=gzip frame=chunked out=otel in=inflate do=read",
	},
}

// Middleware around Handle must see what it sees on one server, with every protocol and kind of server.
func TestOuterMiddlewareKeepsItsEncodingAndDeadlines(t *testing.T) {
	for _, server := range []string{"", "proto=2 ", "fleet=bare ", "fleet=bare proto=2 ", "fleet=nowrap proto=2 "} {
		for _, body := range []string{"1000", "1000 frame=chunked", "1000 frame=chunked send=trickle", "1000 frame=chunked send=duplex"} {
			for _, wrapper := range []string{"otel", "maxbytes:5000", "signature"} {
				wantEqual(t, server+"via=other encoding=gzip body="+body+" out="+wrapper+" out=needsgzip do=read")
			}
		}
		for _, wait := range []string{"wait=open ", "wait=queue "} {
			wantEqual(t, server+wait+"server=writetimeout out=deadlines:60000 do=work:16100 do=status:201")
			wantEqual(t, server+wait+"server=readtimeout body=2000 send=stall out=deadlines:60000 do=read")
		}
	}
}

func TestAbandonedWriteLogsNoWarning(t *testing.T) {
	for _, words := range examples["an abandoned write does not start"] {
		if text := play(t, strings.Fields(words), (*world).startFleet).seen["warnings"]; text != "" {
			t.Errorf("-draw '%s': %s", words, text)
		}
	}
}

func TestExamples(t *testing.T) {
	for name, draws := range examples {
		t.Run(name, func(t *testing.T) {
			for _, words := range draws {
				wantEqual(t, words)
			}
		})
	}
}
