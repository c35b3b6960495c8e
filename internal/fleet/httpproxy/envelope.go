package httpproxy

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
)

// An envelope is the addressee's token, followed by "&KEY=VALUE" fields with
// query-escaped values. Unknown keys are ignored.
type envelope struct{ strings.Builder }

// The keys of an envelope.
const (
	keyTenant   = "t"
	keyRemote   = "r"
	keyProto    = "p"     // omitted for HTTP/1.1
	keyLength   = "l"     // ContentLength, if it differs on the hop
	keyDelete   = "d"     // a header that the hop changed
	keyHeader   = "h"     // NAME:VALUE, one of the original values of that header
	keyRepeats  = "n"     // NAME:COUNT, for a header whose last two values are equal
	keyBodySum  = "sum"   // checksum of the body after the sender's middleware
	keyWantSum  = "check" // the receipt must have a checksum
	keyTimeLeft = "left"  // The request must not start once this duration has passed.
	keyUnasked  = "u"     // the owner can read a held body without admitting the request
	keyTLS      = "tls"   // VERSION,CIPHER,PROTOCOL,SERVERNAME
	keyCerts    = "certs" // the client's certificates
	keyChain    = "chain" // one verified chain
)

func (e *envelope) add(key, value string) {
	e.WriteByte('&')
	e.WriteString(key)
	e.WriteByte('=')
	e.WriteString(url.QueryEscape(value))
}

// replace sets a header for the hop, or deletes it, and records the original.
func (e *envelope) replace(h http.Header, name string, values ...string) {
	e.add(keyDelete, name)
	for _, value := range h[name] {
		e.add(keyHeader, name+":"+value)
	}
	h[name] = values
	if values == nil {
		delete(h, name)
	}
}

func (e *envelope) addTLS(state *tls.ConnectionState) {
	e.add(keyTLS, strings.Join([]string{strconv.Itoa(int(state.Version)), strconv.Itoa(int(state.CipherSuite)), state.NegotiatedProtocol, state.ServerName}, ","))
	if len(state.PeerCertificates) > 0 {
		e.add(keyCerts, encodeCertificates(state.PeerCertificates))
	}
	for _, chain := range state.VerifiedChains {
		e.add(keyChain, encodeCertificates(chain))
	}
}

func encodeCertificates(certs []*x509.Certificate) string {
	var der []byte
	for _, cert := range certs {
		der = append(der, cert.Raw...)
	}
	return base64.RawURLEncoding.EncodeToString(der)
}

// decodeCertificates returns nil for malformed input.
func decodeCertificates(text string) []*x509.Certificate {
	der, _ := base64.RawURLEncoding.DecodeString(text)
	certs, _ := x509.ParseCertificates(der)
	return certs
}

func decodeTLS(text string) *tls.ConnectionState {
	parts := strings.SplitN(text, ",", 4)
	if len(parts) < 4 {
		return nil
	}
	version, _ := strconv.ParseUint(parts[0], 10, 16)
	cipher, _ := strconv.ParseUint(parts[1], 10, 16)
	return &tls.ConnectionState{HandshakeComplete: true, Version: uint16(version), CipherSuite: uint16(cipher), NegotiatedProtocol: parts[2], ServerName: parts[3]}
}

// fields iterates over the well-formed fields of an envelope.
func fields(text string) iter.Seq2[string, string] {
	return func(yield func(key, value string) bool) {
		for field := range strings.SplitSeq(text, "&") {
			key, escaped, ok := strings.Cut(field, "=")
			if value, err := url.QueryUnescape(escaped); ok && err == nil && !yield(key, value) {
				return
			}
		}
	}
}

// endsInRepeat reports whether the last two values of a header are equal.
func endsInRepeat(values []string) bool {
	return len(values) > 1 && values[len(values)-1] == values[len(values)-2]
}
