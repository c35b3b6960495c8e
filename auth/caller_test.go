package auth_test

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"example.com/tenure"
	"example.com/tenure/auth"
)

func TestParseRule(t *testing.T) {
	for text, want := range map[string]auth.Rule{
		"Admin":                   {Role: auth.Admin},
		"lease:ledger/":           {Role: auth.Lease, Prefix: "ledger/"},
		"read:A:b%20%2C%3D%25%2A": {Role: auth.Read, Prefix: "A:b ,=%*"},
	} {
		got, err := auth.ParseRule(text)
		again, _ := auth.ParseRule(got.String())
		if err != nil || got != want || again != want || strings.ContainsAny(got.String(), " ,=") {
			t.Errorf("%q: got %v, %v; round trip %v", text, got, err, again)
		}
	}
	for _, text := range []string{"", "node", "lease:", "admin:x", "read:x/*", "read:%", "read:%00"} {
		if got, err := auth.ParseRule(text); !errors.Is(err, tenure.ErrInvalid) || got != (auth.Rule{}) {
			t.Errorf("%q: got %v, %v", text, got, err)
		}
	}
}

func TestTokenFileAsSaved(t *testing.T) {
	token, line := auth.NewToken(auth.Read, "ci")
	rest := strings.TrimSpace(strings.TrimPrefix(line, "read"))
	path := filepath.Join(t.TempDir(), "tokens")
	save(t, path, []byte("\ufeffLease:a/ "+rest+" # until May\r\n\r\n# comment\rread:b/ "+rest))
	tokens, err := auth.ReadTokens(path)
	if err != nil {
		t.Fatal(err)
	}
	caller := tokens.Caller(token)
	for key, want := range map[string]auth.Role{"a/1": auth.Lease, "b/1": auth.Read, "a": auth.None, "": auth.None} {
		if got := caller.RoleFor(key); got != want {
			t.Errorf("role for %q: got %v, want %v", key, got, want)
		}
	}
	if caller.Name != "token ci" || tokens.Role(token) != auth.None {
		t.Errorf("got %+v", caller)
	}
}

func TestDefaultRolesAreCaseSensitive(t *testing.T) {
	i := newIssuer(t)
	e := newEcho(t, &auth.TLS{Credentials: i.issue(auth.DefaultNodeName)})
	conn, err := call((&auth.TLS{Credentials: i.issue("Admin")}).Secure(plain{}), e.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if role := <-e.roles; role != auth.None {
		t.Errorf("the name Admin has the role %v", role)
	}
}
