package service

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/link"
	"example.com/tenure/internal/freeport"
)

// A website has certificate files for clients, and a CA that renews them.
type website struct {
	*testing.T
	ca        auth.Issued
	cert, key string
}

func newWebsite(t *testing.T) *website {
	ca, err := auth.NewAuthority("web")
	must(t, err)
	w := &website{t, ca, filepath.Join(t.TempDir(), "cert"), filepath.Join(t.TempDir(), "key")}
	w.issue("first.test")
	return w
}

func (w *website) issue(name string) {
	issued, err := w.ca.Issue(name)
	must(w.T, err)
	must(w.T, os.WriteFile(w.cert, issued.Cert, 0o600))
	must(w.T, os.WriteFile(w.key, issued.Key, 0o600))
}

// expect sends requests for 12 tenants through p, which must have a certificate for name.
func (w *website) expect(p *process, name, protocol string) {
	w.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(w.ca.Cert)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: name}, ForceAttemptHTTP2: true}}
	defer client.CloseIdleConnections()
	for i := range 12 {
		response, err := client.Post(fmt.Sprintf("https://%s/t%d", p.options.HTTP, i), "", nil)
		must(w.T, err)
		response.Body.Close()
		if response.StatusCode != http.StatusOK || response.Proto != protocol {
			w.Fatalf("t%d: %s %s, want %s 200", i, response.Proto, response.Status, protocol)
		}
	}
	if status, _ := fetch("POST", p.options.HTTP, "/t0"); status == http.StatusOK {
		w.Error("plain HTTP was served")
	}
}

func TestHTTPSForwardsAndReloads(t *testing.T) {
	s, w := newSite(t, 1), newWebsite(t)
	all := s.ready([]string{"r1", "r2"}, func(p *process) { p.options.HTTPSCert, p.options.HTTPSKey = w.cert, w.key })
	for _, p := range all { // one of them forwards each tenant's request
		w.expect(p, "first.test", "HTTP/2.0")
	}
	must(t, os.WriteFile(w.key, []byte("half written"), 0o600))
	w.expect(all[1], "first.test", "HTTP/2.0")
	all[1].awaitLog("keeping the previous certificates")
	w.issue("second.test")
	w.expect(all[1], "second.test", "HTTP/2.0")
	must(t, all[1].stop())
}

func TestTLSConfigTakesEffectOrIsRefused(t *testing.T) {
	t.Parallel()
	w := newWebsite(t)
	pair, err := tls.LoadX509KeyPair(w.cert, w.key)
	must(t, err)
	own := &tls.Config{Certificates: []tls.Certificate{pair}}
	for name, c := range map[string]struct {
		config       *tls.Config
		cert, key    string
		refusal, log string
	}{
		"own certificate":     {config: own},
		"two certificates":    {config: own, cert: w.cert, key: w.key, refusal: "remove one"},
		"client certificates": {config: &tls.Config{ClientAuth: tls.RequireAndVerifyClientCert}, refusal: "no certificate of its own"},
		"no certificate":      {config: &tls.Config{NextProtos: []string{"h2"}}, log: "serving plain HTTP"},
		"no key":              {cert: w.cert, refusal: "must be given together"},
		"swapped files":       {cert: w.key, key: w.cert, refusal: "--https-cert " + w.key},
	} {
		t.Run(name, func(t *testing.T) {
			p := newSite(t, 1).start("r1", func(p *process) {
				p.options.HTTPSCert, p.options.HTTPSKey = c.cert, c.key
				p.options.ConfigureServer = func(s *http.Server) {
					s.TLSConfig, s.Protocols = c.config, new(http.Protocols)
					s.Protocols.SetHTTP1(true)
				}
			})
			switch {
			case c.refusal != "":
				if err := p.wait(); err == nil || !strings.Contains(err.Error(), c.refusal) {
					t.Errorf("got %v, want %q", err, c.refusal)
				}
			case c.log != "":
				p.awaitReady()
				p.awaitLog(c.log)
				p.count(1)
			default:
				p.awaitReady()
				(&website{T: t, ca: w.ca}).expect(p, "first.test", "HTTP/1.1")
			}
		})
	}
}

func TestHTTPSRefusesATransportThatCannotForward(t *testing.T) {
	t.Parallel()
	w := newWebsite(t)
	wrapped := struct{ http.RoundTripper }{new(http.Transport)}
	for name, c := range map[string]struct {
		transport      http.RoundTripper
		https, refused bool
	}{
		"wrapper":            {wrapped, true, true},
		"proxy":              {&http.Transport{Proxy: http.ProxyURL(&url.URL{Scheme: "http", Host: freeport.For(t)})}, true, true},
		"unused proxy":       {&http.Transport{Proxy: http.ProxyURL(nil)}, true, false},
		"wrapper, plaintext": {wrapped, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			p := newSite(t, 1).start("r1", func(p *process) {
				p.transport = c.transport
				if c.https {
					p.options.HTTPSCert, p.options.HTTPSKey = w.cert, w.key
				}
			})
			if !c.refused {
				p.awaitReady()
			} else if err := p.wait(); err == nil || !strings.Contains(err.Error(), "Config.Transport") {
				t.Errorf("got %v, want an error that names the transport", err)
			}
		})
	}
}

// A replica with HTTPS would take a peer that connects without the handshake for a client.
func TestFirstMemberKeyAnnouncesTheHandshake(t *testing.T) {
	s := newSite(t, 1)
	r, err := Start(t.Context(), "early", &Options{ID: "r1", HTTP: freeport.For(t), Peers: s.peers, Data: s.dir})
	must(t, err)
	defer r.Close()
	watch, err := r.Cluster().Watch(tenure.WatchOptions{Prefix: "early/m/", Resume: true})
	must(t, err)
	defer watch.Close()
	_, err = Join(t.Context(), r, fleet.Config[int]{Open: func(context.Context, string, *holder.Lease) (int, error) { return 0, nil }})
	must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	first, err := watch.Next(ctx)
	must(t, err)
	_, query, _ := strings.Cut(first.Record.Key, "?")
	if attrs, _ := url.ParseQuery(query); !link.Advert(attrs.Get("hop")).Has(link.Handshake) {
		t.Errorf("the first event announces no handshake: %+v", first)
	}
}

func TestAlarmsStartAtServe(t *testing.T) {
	s := newSite(t, 1)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r, err := Start(ctx, "early", &Options{HTTP: freeport.For(t), Peers: s.peers, Data: s.dir})
	must(t, err)
	defer r.Close()
	var ran atomic.Bool
	f, err := Join(ctx, r, fleet.Config[int]{
		Tenants: fleet.OnDemand(fleet.Demand{}),
		Open:    func(context.Context, string, *holder.Lease) (int, error) { return 0, nil },
		Alarm:   func(context.Context, int) error { ran.Store(true); return nil },
		NextAlarm: func(context.Context, int) (due time.Time, _ error) {
			if !ran.Load() {
				due = time.Now().Add(-time.Hour)
			}
			return due, nil
		},
	})
	must(t, err)
	must(t, f.Do(ctx, "ann", func(context.Context, int) error { return nil }))
	time.Sleep(500 * time.Millisecond)
	if ran.Load() {
		t.Error("Alarm ran before Serve")
	}
	served := make(chan error)
	go func() { served <- r.Serve(ctx, http.NotFoundHandler()) }()
	s.await("the alarm", ran.Load)
	cancel()
	must(t, <-served)
}
