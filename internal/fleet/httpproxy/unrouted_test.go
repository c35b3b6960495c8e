package httpproxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"example.com/tenure/fleet"
	"example.com/tenure/internal/fleet/httpproxy"
)

// wrap020 is Fleet.Wrap with the receipt of 0.2.0.
func wrap020(r *replica, next http.Handler) http.Handler {
	return r.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if receipt := w.Header()["Tenure-Fleet-Served-By"]; receipt != nil {
			receipt[0] = strings.TrimSuffix(receipt[0], " outside")
		}
		next.ServeHTTP(w, r)
	}))
}

func TestOwnerWithoutTheRoute(t *testing.T) {
	for name, wrap := range map[string]func(*replica, http.Handler) http.Handler{
		"plain": func(_ *replica, h http.Handler) http.Handler { return h }, "Wrap": (*replica).Wrap, "Wrap of 0.2.0": wrap020,
	} {
		for _, handshake := range []bool{true, false} {
			t.Run(fmt.Sprint(name, ", Listener=", handshake), func(t *testing.T) {
				s := newService(t)
				s.handshake = handshake
				s.configure = func(c *fleet.Config[string]) {
					impatient(c)
					if c.Replica == "gateway" {
						c.Open = nil
					}
				}
				s.routes = func(r *replica) http.Handler {
					mux, h := http.NewServeMux(), r.Handle(ann, func(w http.ResponseWriter, r *http.Request, _ string) error {
						if r.URL.RawQuery == "error" {
							return fleet.ErrNoTenant
						}
						w.WriteHeader(http.StatusNotFound)
						io.WriteString(w, "no such note")
						if r.URL.RawQuery == "flush" {
							w.(http.Flusher).Flush()
						}
						return nil
					})
					mux.Handle("GET /notes", h)
					if r.name != "owner" {
						mux.Handle("POST /notes", h)
						mux.Handle("GET /new", h)
					}
					if r.name == "gateway" {
						mux.Handle("/any/", h)
					}
					return wrap(r, mux)
				}
				_, entry := s.start()
				gateway := s.join("gateway")
				for _, via := range []*replica{entry, gateway} {
					url := "http://" + via.addr
					s.want(s.send("GET", url+"/notes", ""), "404 no such note")
					s.want(s.send("GET", url+"/notes?flush", ""), "404 no such note")
					s.want(s.send("GET", url+"/notes?error", ""), "404")
					s.want(s.send("POST", url+"/notes", "data"), "503")
					s.want(s.send("GET", url+"/new", ""), "503")
					s.want(s.send("HEAD", url+"/new", ""), "503")
				}
				if handshake {
					s.want(s.send("GET", "http://"+gateway.addr+"/any/thing", ""), "404")
				}
			})
		}
	}
}

// A catch-all route of another version must not acknowledge a request that never ran.
func TestCatchAllOfAnotherVersion(t *testing.T) {
	for _, wraps := range []bool{false, true} {
		s := newService(t)
		s.handshake = true
		s.configure = func(c *fleet.Config[string]) { c.Version = c.Replica }
		s.routes = func(at *replica) http.Handler {
			mux := http.NewServeMux()
			mux.Handle("/old", at.Handle(ann, sayName))
			if at.name == "entry" {
				mux.Handle("/", at.Handle(ann, sayName))
			} else {
				mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "index.html") })
				mux.Handle("/moved", http.RedirectHandler("/", http.StatusMovedPermanently))
				mux.HandleFunc("/limited", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTooManyRequests) })
			}
			if wraps {
				return at.Wrap(mux)
			}
			return mux
		}
		_, entry := s.start()
		for path, want := range map[string]string{"/old": "200 owner", "/new": "503", "/moved": "503", "/limited": "429"} {
			s.want(s.send("POST", "http://"+entry.addr+path, "data"), want)
		}
	}
}

func TestCatchAllOfAnotherBuild(t *testing.T) {
	own := httpproxy.OwnBuild()
	defer func() { httpproxy.OwnBuild = func() httpproxy.Build { return own } }()
	if own == "" {
		t.Fatal("the test's own build is unknown")
	}
	for build, want := range map[httpproxy.Build]string{own: "200", own + "0": "503", "": "503", "other.0": "200"} {
		s := newService(t)
		s.handshake = true
		s.configure = func(c *fleet.Config[string]) {
			httpproxy.OwnBuild = func() httpproxy.Build { return map[string]httpproxy.Build{"owner": build, "entry": own}[c.Replica] }
		}
		s.routes = func(at *replica) http.Handler {
			if at.name == "entry" {
				return at.Handle(ann, sayName)
			}
			return at.Wrap(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "index.html") }))
		}
		_, entry := s.start()
		s.want(s.send("POST", entry.url(), "data"), want)
		s.want(s.send("DELETE", entry.url(), ""), want)
		s.want(s.send("GET", entry.url(), ""), "200 index.html")
	}
}

func TestHeadersAfterWrite(t *testing.T) {
	s := newService(t)
	s.routes = func(r *replica) http.Handler {
		return r.Handle(ann, func(w http.ResponseWriter, r *http.Request, _ string) error {
			h := w.Header()
			h.Set("Trailer", "Sum")
			h.Set("Early", "kept")
			h.Set("Changed", "before")
			if r.URL.Query().Has("status") {
				w.WriteHeader(http.StatusCreated)
			} else {
				io.WriteString(w, "body")
			}
			h.Set("Late", "1")
			h.Del("Early")
			h["Changed"][0] = "after"
			h.Set("Sum", "42")
			if r.URL.Query().Has("flush") {
				w.(http.Flusher).Flush()
			}
			h.Set(http.TrailerPrefix+"Undeclared", "43")
			return nil
		})
	}
	owner, entry := s.start()
	for _, via := range []*replica{owner, entry} {
		for _, query := range []string{"", "status", "flush", "status&flush"} {
			response := must(s.client.Get(via.url() + "?" + query))
			must(io.ReadAll(response.Body))
			response.Body.Close()
			h := response.Header
			got := fmt.Sprint(h["Early"], h["Changed"], h["Late"], h["Sum"], response.Trailer)
			if want := "[kept] [before] [] [] map[Sum:[42] Undeclared:[43]]"; got != want {
				t.Errorf("through %s with %q: got %s, want %s", via.name, query, got, want)
			}
		}
	}
}
