package auth

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"sync"
	"time"

	"example.com/tenure/internal/input"
)

// Tokens maps bearer tokens to rights. They come from a file that is read again at
// most once per second:
//
//	lease ledger 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08
//
// Each line has a role, a descriptive name, and the token's SHA-256 in hex. The role may
// have a prefix, as [ParseRule] reads it; repeat the line for more prefixes. A # at
// the start of a line or after the hash begins a comment.
type Tokens struct {
	// Warn, if set, is called once each time the file becomes unreadable. It must be set
	// before first use and must not block.
	Warn func(error)

	path string

	mu      sync.Mutex
	read    time.Time
	callers map[[sha256.Size]byte]Caller // nil while the file can't be read
}

// minToken is how many bytes a token has at least. Its hash is not salted, so it
// has to be random; [NewToken] makes one.
const minToken = 20

// ReadTokens returns the tokens in a file. The error names the line.
func ReadTokens(path string) (*Tokens, error) {
	t := &Tokens{path: path}
	callers, err := parseTokens(path)
	t.callers, t.read = callers, time.Now()
	return t, err
}

// Role returns a token's role. While the file is unreadable, every token has [None].
func (t *Tokens) Role(token string) Role { return t.Caller(token).Role }

// Caller returns a token's name and rights, or the zero Caller for an unknown token.
func (t *Tokens) Caller(token string) Caller {
	if len(token) < minToken {
		return Caller{}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.read) > time.Second {
		callers, err := parseTokens(t.path)
		if err != nil && t.callers != nil && t.Warn != nil {
			t.Warn(fmt.Errorf("all tokens are rejected until the file is fixed; certificates still work: %w", err))
		}
		t.callers, t.read = callers, time.Now()
	}
	return t.callers[sha256.Sum256([]byte(token))]
}

func parseTokens(path string) (map[[sha256.Size]byte]Caller, error) {
	text, err := input.ReadFile(path)
	if err != nil {
		return nil, err
	}
	callers := make(map[[sha256.Size]byte]Caller)
	for i, line := range input.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) == 0 || strings.HasPrefix(fields[0], "#") {
			continue
		}
		if len(fields) < 3 || len(fields) > 3 && !strings.HasPrefix(fields[3], "#") {
			return nil, fmt.Errorf("%s, line %d: found %d fields, expected ROLE NAME HASH", path, i+1, len(fields))
		}
		if role, _, _ := strings.Cut(fields[0], ":"); len(role) >= minToken { // possibly a token, so not quoted
			return nil, fmt.Errorf("%s, line %d: the first field is not a role, expected ROLE NAME HASH", path, i+1)
		}
		rule, err := ParseRule(fields[0])
		if err != nil {
			return nil, fmt.Errorf("%s, line %d: %w", path, i+1, err)
		}
		sum, err := hex.DecodeString(fields[2])
		if err != nil || len(sum) != sha256.Size {
			return nil, fmt.Errorf("%s, line %d: the third field is not a hexadecimal SHA-256 hash", path, i+1)
		}
		caller := callers[[sha256.Size]byte(sum)]
		caller.Name = "token " + fields[1]
		if rule.Prefix == "" {
			caller.Role = rule.Role
		} else {
			caller.Rules = append(caller.Rules, rule)
		}
		callers[[sha256.Size]byte(sum)] = caller
	}
	return callers, nil
}
