package differential_test

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"os"
	"slices"
	"time"
)

var content = func() (data []byte) {
	for i := 0; len(data) < 2<<20; i++ {
		data = fmt.Appendln(data, "row", i)
	}
	return data
}()

func digest(data []byte) string {
	return fmt.Sprintf("%d bytes %x %.20q", len(data), crc32.ChecksumIEEE(data), data)
}

// script is the handler. It plays the words "do", and notes what it sees.
func (w *world) script(rw http.ResponseWriter, r *http.Request) {
	w.note("runs", "run")
	w.note("start", time.Since(w.began))
	w.note("request", r.Method, r.URL, r.Proto, r.Host, r.ContentLength, r.TransferEncoding, r.TLS != nil, r.Header)
	control := http.NewResponseController(rw)
	var wrote, duplex, closed bool
	for _, word := range w.all("do") {
		time.Sleep(time.Millisecond) // All other goroutines finish their work, which makes a draw repeatable.
		step, n := split(word)
		if wrote && w.uses("timeout") && (step == "header" || step == "error") {
			continue // TimeoutHandler would send the headers that are set after the status.
		}
		switch step {
		case "read":
			if closed || wrote && !duplex { // net/http does not promise that the body is still readable.
				continue
			}
			data, err := io.ReadAll(io.LimitReader(r.Body, int64(cmp.Or(n, 1<<30))))
			if err != nil {
				w.note("read", "failed, too large:", errors.As(err, new(*http.MaxBytesError)))
				http.Error(rw, "bad upload", http.StatusUnprocessableEntity)
				return
			}
			w.note("read", digest(data))
			if n == 0 {
				w.note("read", r.Trailer)
			}
		case "close":
			r.Body.Close()
			closed = true
		case "duplex":
			duplex = control.EnableFullDuplex() == nil
		case "readby":
			w.note("calls", step, control.SetReadDeadline(time.Now().Add(time.Minute)))
		case "writeby":
			w.note("calls", step, control.SetWriteDeadline(time.Now().Add(time.Minute)))
		case "query":
			sleep(r.Context(), time.Millisecond)
			w.note("context", r.Context().Err())
		case "work":
			time.Sleep(time.Duration(n) * time.Millisecond)
		case "header":
			rw.Header().Add("Set-Cookie", "a=1")
		case "outerheader":
			if outer, ok := r.Context().Value(outerKey{}).(http.ResponseWriter); ok && !w.uses("timeout") { // That would be a race.
				outer.Header().Add("Set-Cookie", "session=1")
			}
		case "unset":
			rw.Header().Del("X-Frame-Options")
		case "type":
			rw.Header().Set("Content-Type", "application/json")
		case "declare":
			rw.Header().Set("Trailer", "Sum")
			defer func() { rw.Header().Set("Sum", "1") }()
		case "trailer":
			rw.Header().Set(http.TrailerPrefix+"Late", "2")
		case "status":
			if n >= http.StatusOK || !w.uses("timeout") { // TimeoutHandler would take 103 for the final status.
				rw.WriteHeader(n)
			}
		case "write":
			rw.Write(content[:n])
		case "rows":
			for row := range slices.Chunk(content[:n], 300) {
				rw.Write(row)
			}
		case "copy":
			file := must(os.Open(must(os.Executable())))
			io.CopyN(rw, file, int64(n))
			file.Close()
		case "file":
			if !wrote {
				http.ServeContent(rw, r, "a.txt", time.Unix(1e9, 0), bytes.NewReader(content[:n]))
				return
			}
		case "flush":
			if control.Flush() == nil && w.get("client") == "" {
				time.Sleep(time.Millisecond)
				w.note("flushed", w.received.Load())
			}
		case "error":
			http.Error(rw, "failed", http.StatusInternalServerError)
		case "panic":
			panic("a bug")
		}
		wrote = wrote || slices.Contains([]string{"write", "rows", "copy", "flush"}, step) || step == "status" && n >= 200
	}
}
