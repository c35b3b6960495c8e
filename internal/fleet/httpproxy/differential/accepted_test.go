package differential_test

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A pattern matches a difference by the start of its text, in a draw that has a word for each of the
// expressions in words. The first of those is the cause, which the test removes to look for further differences.
// An expression that starts with "!" must match no word.
type pattern struct{ difference, words string }

// These expressions match a draw in which a replica forwards or tries to, and middleware that wraps the body or
// hides the writer.
const (
	forwards = ` via|wait=(move|later|crash)`
	wraps    = ` out=(otel|maxbytes|fragile|gunzip|inflate)`
	hides    = `out=(hide|timeout)`
	slow     = `send=(trickle|stall|duplex)`
)

// expectSince returns an expression for the word "expect", which matches nothing before a release of Go.
func expectSince(release string) string {
	if !isSince(release) {
		return `never`
	}
	return `expect`
}

// accepted lists every way in which a fleet may differ from one server. The reference has the same names and reasons.
var accepted = []struct {
	name, reason string
	patterns     []pattern
}{
	{"A forward fails if it cannot read the body", "The client gets 400 or 413 from the forwarding replica, or middleware sees its reader's panic, even if the handler would not have read that far. If middleware decompresses the body, the owner's size limit applies to the decompressed bytes.", []pattern{
		{`runs: fleet ""|status: fleet "(413|broken)"|read: fleet "failed`, `out=maxbytes body` + forwards},
		{`runs: fleet ""|status: fleet "(broken|500)"`, `out=fragile body=\d{5}` + forwards},
		{`read: fleet "failed|body: fleet "10 bytes`, `out=fragile out=recover body=\d{5}` + forwards},
		{`status: fleet "(422|403|415)"`, `out=maxbytes encoding=gz out=(gunzip|inflate) body` + forwards},
		{`status: fleet "500"`, `out=maxbytes out=recover out=timeout do=(write|rows|copy|file):(104857[567]|13107..)$` + forwards},
	}},
	{"A forward can wait for the body", "It first reads 1 MiB of a wrapped body of known length, because middleware may have changed that length, and the first bytes of any body of up to 4 KiB. It waits up to 1 s for the start of a wrapped gzip body. On the owner, closing a body can wait for its end.", []pattern{
		{`start|end|runs: fleet "", plain "run"`, slow + ` !frame` + wraps + forwards},
		{`status: fleet "503"`, `send=(stall|duplex) !frame wait=move` + wraps},
		{`end`, `do=close ` + slow + forwards},
		{`start|runs: fleet "", plain "run"`, slow + ` !frame body=\d{1,4}$` + forwards},
		{`start: fleet "1s", plain "0s"`, `encoding ` + slow + ` body=[12]$` + wraps + forwards},
	}},
	{"A buffered upload can take 6 s longer", "That needs a body of unknown length and over 512 KiB, middleware that buffers it, and later middleware that wraps it. The sender then waits in vain for the owner to ask for the rest. Buffer last, or send `Content-Length`. A server's timeout of under 6 s, or a move in that time, can fail such an upload.", []pattern{
		{`start`, `out=signature frame body=(52428[789]|104857[567]|13107..)$` + wraps + forwards},
		{`runs: fleet "", plain "run"|status: fleet "503"`, `out=signature server|wait=later frame body=(52428[789]|104857[567]|13107..)$` + wraps + forwards},
	}},
	{"A forward can decompress a body twice", "That needs middleware that decompresses the body and keeps `Content-Encoding: gzip`, and later middleware that wraps the body again. The upload must also be chunked or over 1 MiB, and contain a gzip file or yield no bytes for 1 s. Decompress last, or inside `Handle`.", []pattern{
		{`read|start|runs|status`, `out=inflate encoding=gzfile frame|body=(104857[567]|13107..)$ out=(otel|maxbytes|fragile|signature)` + forwards},
		{`runs: fleet "", plain "run"`, `out=inflate encoding=gz frame out=(otel|maxbytes|fragile) ` + slow + forwards},
		{`runs: fleet "", plain "run"`, `out=inflate encoding=gzfile frame send=(stall|duplex) client=leaves` + forwards},
		{`read`, `out=inflate encoding=gzfile server=readtimeout wait=later send=trickle out=otel`},
	}},
	{"Status 100 comes early", "A forward needs the body before the handler reads it. So does a waiting request without `Fleet.Listener`, after 250 ms. A handler's read after its status still sends it, because that status is buffered. In that wait, a 1xx response of the handler is dropped if the client sends no byte for another 1 s.", []pattern{
		{`continue: fleet "100", plain ""`, `expect` + forwards},
		{`continue: fleet "100", plain ""`, `expect fleet=bare wait`},
		{`continue: fleet "100", plain ""`, `expect do=duplex do=status do=read`},
		{`hints: fleet ""`, `expect fleet=bare wait do=status:103 body=[12]$ ` + slow},
	}},
	{"A broken hop becomes 503", "The forwarding replica cannot know why the owner has closed the connection. It sends a read once more.", []pattern{
		{`status: fleet "503", plain "broken"`, `do=panic|(in|out)=fragile|server=writetimeout` + forwards},
		{`log: fleet "1", plain "0"`, `do=panic|in=fragile out=recover out=log` + forwards},
		{`runs: fleet "run run", plain "run"`, `do=panic|server=writetimeout method` + forwards},
	}},
	{"Timeouts count differently", "They start again on the owner, and after a wait of more than 25% of the timeout. A shorter wait counts toward them. Bytes that were read ahead stay readable. Middleware that reads the body before `Handle` has only the usual time. Over HTTP/2 or without `Fleet.Listener`, a slow `Open` and a wait for `MaxRunning` always count, and a new start replaces a deadline that middleware has set.", []pattern{
		{`runs: fleet ""|status: fleet "(broken|503)"`, `server send=(stall|duplex) out=(signature|gunzip|inflate) via|wait`},
		{`status: fleet "(broken|503)"`, `server=writetimeout wait=queue do=work`},
		{`status: fleet "(broken|503)"`, `server=writetimeout wait=open do=work proto=2|fleet=bare`},
		{`status: fleet "\d+", plain "(broken|422|403|415)"`, `server via|wait`},
		{`runs: fleet "", plain "run"`, `server=writetimeout proto=2 send=trickle out=signature via|wait`},
		{`runs: fleet "run", plain ""`, `server=readtimeout send=(stall|duplex) in=signature via|wait`},
		{`status: (fleet "503"|fleet "\d+", plain "503")|header|log`, `server=readtimeout (in|out)=timeout via|wait`},
		{`body: fleet "11 bytes`, `server=readtimeout proto=2 do=work do=read` + forwards},
		{`read: fleet "failed, too large: true", plain "failed`, `server=readtimeout (in|out)=maxbytes do=work:16100 via|wait`},
		{`status: fleet "422", plain "\d+"`, `server=readtimeout do=work:16100 do=read body` + forwards},
		{`status: fleet "(422|503)", plain "\d+"`, `server=readtimeout fleet=bare wait do=read proto=2|out=hide|via`},
		{`status: fleet "422", plain "\d+"`, `server=readtimeout proto=2 wait=(open|queue) do=work do=read`},
		{`status: fleet "broken", plain "422"`, `server=readtimeout (in|out)=fragile|do=panic do=work:16100|send=(stall|duplex) do=read via|wait`},
		{`read: fleet "", plain "failed`, `server=readtimeout (in|out)=timeout do=work:16100 via|wait`},
		{`status: fleet "broken", plain "\d+"`, `server=writetimeout fleet=bare wait=open send=trickle out=signature`},
		{`status: fleet "broken", plain "\d+"`, `server=readtimeout do=close send=(stall|duplex) reads=ahead` + forwards},
		{`body: fleet "\d+ bytes \w+ ."unavailable.*plain "0 bytes`, `server=readtimeout out=timeout do=panic send=(stall|duplex)` + forwards},
		{`status: fleet "503"`, `server=readtimeout fleet=bare out=hide wait=move send=(stall|duplex)`},
		{`context: fleet "context canceled"`, `server=readtimeout wait=move via=heir send=(stall|duplex) do=query`},
		{`status: fleet "422", plain "\d+"`, `server=readtimeout fleet=bare wait=(open|queue) do=work do=read`},
		{`status: fleet "422", plain "\d+"`, `server=readtimeout encoding=gz out=(gunzip|inflate) do=work:16100 do=read:`},
		{`after: fleet "cancelled", plain "cancelled cancelled`, `server=readtimeout send=(stall|duplex) in=audit out=audit`},
		{`status: fleet "broken", plain "\d+"`, `server=readtimeout send=(stall|duplex) do=close do=flush do=work`},
		{`body: fleet "\d+ bytes \w+ ."unavailable.*plain "0 bytes`, `server=readtimeout in=timeout wait=later send=(stall|duplex)`},
		{`body: fleet "\d+ bytes \w+ ."unavailable.*plain "0 bytes`, `server=readtimeout out=timeout wait=move send=(stall|duplex) in=signature`},
		{`status: fleet "(broken|422)", plain "\d+"`, `server fleet=bare wait=open send=trickle body=(1048577|13107..)$ do=read`},
	}},
	{"A read deadline of middleware acts on the fleet's reads", "If it passes, a forward that still reads the body fails with 400, and a wait without `Fleet.Listener` ends. After the end of the body, an HTTP/1 server cancels the request instead, which ends a wait or a forward. The deadline starts again on the owner, a server's `ReadTimeout` replaces it after a long wait, and bytes that were read ahead stay readable. Set the deadline inside `Handle`.", []pattern{
		{`status: fleet "(400|503|broken)"|runs: fleet "", plain "run"`, `readby send=stall` + forwards},
		{`runs: fleet "", plain "run"|status: fleet "503", plain "(403|415|422)"`, `readby fleet=bare !proto wait`},
		{`status: fleet "(\d+|broken)", plain "422"|read: .*plain "failed, too large: false"`, `readby wait do=read:|(in|out)=(maxbytes|fragile)`},
		{`after`, `readby proto=2 (in|out)=audit` + forwards},
		{`end`, `readby server=readtimeout wait`},
		{`runs: fleet "", plain "run"`, `readby encoding=gzfile out=inflate wait`},
		{`continue: fleet "", plain "100"`, `readby expect wait` + forwards},
		{`status: fleet "422", plain "broken"`, `readby proto=2 (in|out)=fragile` + forwards},
		{`status: fleet "broken", plain "\d+"`, `readby do=close do=flush do=work`},
		{`status: fleet "\d+", plain "422"`, `readby=8s wait=crash do=work:16100 do=read`},
		{`status: fleet "403", plain "415"`, `readby wait encoding=gz in=(gunzip|inflate) in=signature`},
	}},
	{"A stream does not wait for an unread body", "Over HTTP/1, the replica closes the connection after the response instead.", []pattern{
		{`flushed|status: fleet "\d+", plain "broken"`, slow + ` !proto do=(flush|(write|rows|copy|file):(104857[567]|13107..)$)`},
		{`read: fleet "failed`, `method=HEAD do=flush do=read (in|out)=(maxbytes|fragile)`},
	}},
	{"A move cancels a request after 15 s", "The tenant must close. See [long requests](#long-requests).", []pattern{
		{`status: fleet "(503|broken)"|runs: fleet "run run|context|after`, `wait=later do=work:16100|send=(stall|duplex)`},
		{`status: fleet "500"`, `wait=later do=work:16100 do=flush out=recover ` + hides},
		{`body: fleet "\d+ bytes \w+ ."unavailable`, `wait=later do=work:16100 server=readtimeout (in|out)=timeout`},
		{`flushed: fleet "[0 ]+", plain ""`, `wait=later do=work:16100 do=flush ` + hides},
	}},
	{"A move can refuse a buffered upload", "If middleware on the old owner reads more than 1 MiB, or 512 KiB of a body of unknown length, the client can get 503. Without `Fleet.Listener`, so can a wrapped body of unknown length and over 1 MiB that waits after a hop.", []pattern{
		{`runs: fleet "", plain "run"`, `out=signature body=(104857[567]|13107..)$ wait=move via`},
		{`runs: fleet "", plain "run"`, `out=signature body=52428[789]$ frame wait=move via` + wraps},
		{`runs: fleet "", plain "run"`, `fleet=bare body=(104857[567]|13107..)$ frame wait via` + wraps},
		{`status: fleet "503"`, `out=signature body=(104857[567]|13107..)$ wait=move via encoding`},
	}},
	{"An abandoned write can run", "The replica cannot [read every body ahead](#queued-requests).", []pattern{
		{`runs: fleet "run", plain ""`, `client=leaves wait !proto body=(1048577|13107..)$`},
		{`runs: fleet "run", plain ""`, `encoding client=leaves wait !proto body=104857[56]$`},
		{`runs: fleet "run", plain ""`, `frame=trailer|out=(maxbytes|fragile) client=leaves wait fleet=bare`},
		{`runs: fleet "run", plain ""`, `fleet=bare client=leaves wait via expect|out=(hide|timeout|signature)`},
		{`runs: fleet "run", plain ""`, `client=leaves wait proto=2 body=(1048577|13107..)$` + forwards},
	}},
	{"The response is buffered", "Until a part has been sent, a status that follows a `Write` still counts, and a panic drops what the handler has written. Over HTTP/2, the response to `HEAD` ends with the handler, and not at its first large `Write`. A forward of `HEAD` can end with a flushed header, and cancel the handler's context. A full-duplex client gets nothing before a `Flush` or 1 MiB.", []pattern{
		{`status: fleet "500", plain "200"`, `do=error do=(write|rows|copy)`},
		{`status: fleet "500"|body|header`, `do=panic (in|out)=recover`},
		{`status: fleet "(broken|503)", plain "\d+"`, `do=panic method=HEAD do=(write|rows|copy)`},
		{`header: fleet [^"]*"map.*nosniff`, `in=fragile out=recover do=(header|type|unset)`},
		{`end|after`, `method=HEAD proto=2 do=(write|rows|copy|file)`},
		{`flushed: fleet "[0 ]+", plain ""`, `method=HEAD proto=2 do=flush do=(write|rows|copy|file)`},
		{`read: fleet "failed`, `method=HEAD proto=2 do=duplex do=flush do=read`},
		{`end`, `send=duplex do=duplex do=(write|rows|copy):\d{4} do=read`},
		{`header: fleet [^"]*"map.*nosniff`, `(in|out)=fragile out=recover in=headers|do=declare`},
		{`after: fleet "cancelled", plain ""`, `method=HEAD client=slow in=audit do=flush do=(write|rows|copy|file)` + forwards},
	}},
	{"The handler has the fleet's writer", "It ignores a status that follows a `Flush`. An `http.MaxBytesReader` inside `Handle` cannot close the connection, so its response can wait for the rest of the body.", []pattern{
		{`log: fleet "0|header|status: fleet "200", plain "500"`, `do=flush do=(error|panic) (in|out)=(log|compress|recover)`},
		{`end|read: fleet "failed`, `in=maxbytes do=read ` + slow},
		{`status: fleet "(broken|503)", plain "422"`, `in=maxbytes do=read server=writetimeout send=(stall|duplex)`},
		{`log: fleet "1 0", plain "1 1"`, `do=flush do=(error|panic) in=log out=log`},
	}},
	{"A response's framing can change", "A buffered or forwarded response may gain or lose `Content-Length`, and with it a trailer. The trailer of an empty body can arrive as a header. Only the forwarding replica compresses, so an error that middleware appends after a panic does not corrupt the stream.", []pattern{
		{`length|trailer: fleet "map\[Late:\[2`, `do=(trailer|declare)`},
		{`trailer`, `do=file proto=2|out=compress do=(declare|trailer)` + forwards},
		{`header: fleet "map\[.*Sum:\[1\]`, `do=declare do=(write|rows|copy):0$`},
		{`length|flushed`, `method=HEAD proto=2` + forwards},
		{`length: fleet "0", plain "-1"`, `do=flush proto=2` + forwards},
		{`status: fleet "200", plain "broken"`, `do=panic out=recover out=compress do=flush` + forwards},
		{`length: fleet "0", plain "-1"|header: fleet "map\[Content-Type`, `do=flush wait=later do=work:16100`},
	}},
	{"The hop uses HTTP/1", "A client of HTTP/2 therefore loses the `Content-Type` of a 304, and whatever follows the header of a response without a body. Its response can wait for an unread body, and the timeouts of the owner act as they do over HTTP/1.", []pattern{
		{`header|trailer`, `do=status:[23]04 proto=2 do=(type|declare|trailer)` + forwards},
		{`status: fleet "\d+", plain "broken"`, `do=panic do=flush do=status:[23]04|method=HEAD proto=2` + forwards},
		{`after|context`, `server=readtimeout proto=2 send=(stall|duplex)` + forwards},
		{`status: fleet "(422|503|403|415)"`, `server=readtimeout proto=2 do=work` + forwards},
		{`status: fleet "503"|runs: fleet "run", plain ""`, `server=writetimeout proto=2 send=(stall|duplex)` + forwards},
		{`end|flushed`, slow + ` proto=2` + forwards},
		{`status: fleet "422"`, `readby proto=2 do=work do=read:` + forwards},
		{`status: fleet "503"`, `server=writetimeout proto=2 send=trickle do=close do=work` + forwards},
	}},
	{"Middleware without `Unwrap` hides the server", "A `Flush` fails but fixes the status, `SetReadDeadline` can report success after a wait, and a forward can lose trailers. If middleware also recovers from panics, an aborted stream can look complete. Without `Fleet.Wrap`, the fleet cannot extend timeouts either, and over HTTP/2 a forwarded error response of over 1 MiB can break during the upload of a wrapped body.", []pattern{
		{`status: fleet "200", plain "500"`, `do=flush do=error ` + hides},
		{`calls: fleet "[^"]*readby <nil>`, `do=readby wait ` + hides},
		{`trailer`, `do=(trailer|declare) ` + hides + forwards},
		{`body`, `out=recover out=hide out=(maxbytes|fragile) do=(write|rows|copy|file):(104857[567]|13107..)$` + forwards},
		{`runs: fleet ""|status: fleet "(broken|400)"`, `server fleet=(bare|nowrap) ` + hides + ` via|wait`},
		{`end: fleet "5\.`, `server=readtimeout fleet=bare proto=2 out=hide out=maxbytes do=flush` + forwards},
		{`header: fleet "map\[.*Sum:\[1\]`, `do=declare do=flush out=hide out=compress` + forwards},
		{`status: fleet "broken", plain "(404|500)"`, `out=hide proto=2 fleet=(bare|nowrap) send=trickle do=(write|rows|copy|file):(1048577|13107..)$` + wraps + forwards},
	}},
	{"A pending read delays the handler", "Without `Fleet.Listener`, or over HTTP/2 without `Fleet.Wrap`, the fleet cannot stop a [read through middleware](#wrapped-bodies). The request waits for the client's next bytes, and gets 503 (`not applied`) at its usual limit. Closing the body can wait for those bytes too.", []pattern{
		{`start|runs: fleet "", plain "run"`, slow + ` fleet=bare wait` + wraps},
		{`start|runs: fleet "", plain "run"`, slow + ` fleet=nowrap proto=2 wait=(move|later)` + wraps},
		{`end`, `do=close fleet=bare wait ` + slow},
	}},
	{"A pending read overlaps with a forwarded header", "In the same cases, a forwarded stream or 1xx response starts during that read, as that of a full-duplex handler does.", []pattern{
		{`overlap: fleet "a read runs with a use of the header\.",`, `fleet=bare body` + forwards},
		{`overlap: fleet "a read runs with a use of the header\.",`, `fleet=nowrap proto=2 body` + forwards},
	}},
	{"A pending read must end with `Handle`", "Over HTTP/1, its interruption cancels the request's context. If it cannot be interrupted, the response waits for the client's next bytes.", []pattern{
		{`after`, slow + ` out=audit fleet=bare|via|wait=(move|later|crash)` + wraps},
		{`end`, slow + ` ` + hides + ` fleet=(bare|nowrap) via|wait` + wraps},
		{`end`, slow + ` out=(timeout|deadline) !proto ` + hides + forwards + wraps},
	}},
	{"A read on another goroutine delays a request", "The fleet cannot stop a read that middleware makes on a goroutine of its own. A stream waits up to 1 s for that read, and then starts during it. A 1xx response is dropped instead. If the replica has to run the handler itself, the request waits for the client's next bytes.", []pattern{
		{`start|runs: fleet "", plain "run"`, `reads out=otel ` + slow + ` wait=(move|later|crash)`},
		{`overlap: fleet "a read runs with a use of the header\.",`, `reads out=otel body reads=ahead|` + slow + forwards},
		{`hints: fleet ""`, `reads out=otel ` + slow + ` do=status:103` + forwards},
		{`end: fleet "(\d(\.\d+)?|[\d.]+m)s"|flushed`, `reads out=otel ` + slow + ` do=(flush|(write|rows|copy|file):(104857[567]|13107..)$)` + forwards},
	}},
	{"With `Expect`, Go 1.27 gives up an unread body", "Its server stops asking for the body once the handler has set a status or closed the body. The fleet buffers that status, and an owner has already asked, so the body stays readable, and closing it waits for its end. A forwarded stream that starts before the first read [can fail](#requests-that-can-hang) behind middleware without `Unwrap`.", []pattern{
		{`status: fleet "(503|broken)", plain "\d+"`, expectSince("go1.27") + ` server do=close ` + slow + forwards},
		{`body: .*bad upload|read: .*plain "failed`, expectSince("go1.27") + ` do=duplex do=(status|write|rows|copy) do=read`},
		{`status: fleet "broken"`, expectSince("go1.27") + ` ` + hides + ` do=(write|rows|copy|file):(104857[567]|13107..)$` + forwards},
	}},
	{"With `Expect`, a pending read blocks the header", "This applies to HTTP/1 with Go 1.26.11 or newer, [also without middleware](#requests-that-can-hang). A stream waits for the client's next bytes, and a forwarded 1xx response is dropped after 1 s. Before a complete response, the read ends as it does with `Handle`.", []pattern{
		{`end|flushed`, expectSince(lockingGo) + ` !proto ` + slow + ` do=(flush|(write|rows|copy|file):(104857[567]|13107..)$) fleet=bare|via|wait=(move|later|crash)`},
		{`hints: fleet ""`, expectSince(lockingGo) + ` !proto ` + slow + ` do=status:103` + forwards},
		{`after`, expectSince(lockingGo) + ` !proto ` + slow + ` out=audit fleet=bare|via|wait=(move|later|crash)`},
		{`end`, expectSince(lockingGo) + ` !proto ` + slow + ` ` + hides + ` fleet=(bare|nowrap) via|wait`},
		{`end`, expectSince(lockingGo) + ` !proto ` + slow + ` out=(timeout|deadline) ` + hides + forwards},
	}},
}

// accept returns the name of an accepted difference and the index of its cause in the draw, or "".
func accept(d draw, found difference) (name string, cause int) {
	for _, entry := range accepted {
		for _, p := range entry.patterns {
			if cause := p.match(d, found); cause >= 0 {
				return entry.name, cause
			}
		}
	}
	return "", -1
}

// match returns the index of the cause, or -1.
func (p pattern) match(d draw, found difference) int {
	if !startsWith(p.difference)(found.String()) {
		return -1
	}
	words := strings.Fields(p.words)
	for _, word := range words {
		expression, absent := strings.CutPrefix(word, "!")
		if slices.ContainsFunc(d, startsWith(expression)) == absent {
			return -1
		}
	}
	return slices.IndexFunc(d, startsWith(words[0]))
}

func startsWith(expression string) func(string) bool {
	return regexp.MustCompile("^(" + expression + ")").MatchString
}

func TestReferenceListsTheAcceptedDifferences(t *testing.T) {
	want := "| Difference | Reason |\n| --- | --- |\n"
	for _, entry := range accepted {
		want += "| " + entry.name + " | " + entry.reason + " |\n"
	}
	if page := must(os.ReadFile("../../../../docs/reference/fleet.md")); !strings.Contains(string(page), want+"\n") {
		t.Errorf("docs/reference/fleet.md lacks this table:\n%s", want)
	}
}
