package auth

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
)

// tokenProtocol is the ALPN name for a connection that starts with a token: its length
// in two bytes, big-endian, and its text. A node without Tokens does not select it.
const tokenProtocol = "tenure-token"

// maxToken limits the bytes that a node reads from an unknown client.
const maxToken = 1024

// sendToken follows the handshake, so only a verified node receives the token.
func sendToken(ctx context.Context, c *tls.Conn, token string) error {
	if c.ConnectionState().NegotiatedProtocol != tokenProtocol {
		return nil
	}
	stop := context.AfterFunc(ctx, func() { _ = c.NetConn().Close() })
	_, err := c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(token))), token...))
	if !stop() {
		return ctx.Err()
	}
	return err
}

// receiveToken gives a connection without a certificate the rights of its token.
func (c *conn) receiveToken(from *tls.Conn) error {
	if from.ConnectionState().NegotiatedProtocol != tokenProtocol {
		return nil
	}
	var length uint16
	if err := binary.Read(from, binary.BigEndian, &length); err != nil {
		return err
	}
	if length > maxToken {
		return fmt.Errorf("it has %d bytes, and the limit is %d", length, maxToken)
	}
	token := make([]byte, length)
	if _, err := io.ReadFull(from, token); err != nil {
		return err
	}
	if c.chain == nil {
		c.token = string(token)
		c.caller = c.secure.tls.Tokens.Caller(c.token)
		c.caller.Name = cmp.Or(c.caller.Name, "an unknown token")
	}
	return nil
}

// recheckTokens closes the connections whose token has other rights now. A client
// that still has rights reconnects.
func (s *secure) recheckTokens() {
	s.mu.Lock()
	var conns []*conn
	for c := range s.open {
		if c.token != "" {
			conns = append(conns, c)
		}
	}
	s.mu.Unlock()
	for _, c := range conns {
		if now := s.tls.Tokens.Caller(c.token); now.Role != c.caller.Role || !slices.Equal(now.Rules, c.caller.Rules) {
			_ = c.Close()
		}
	}
}
