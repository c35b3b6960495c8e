package auth_test

import (
	"fmt"
	"log"
	"os"
	"path/filepath"

	"example.com/tenure/auth"
)

// Create a CA and a node certificate, and load them for node.Config.TLS.
func Example() {
	ca, err := auth.NewAuthority("example")
	if err != nil {
		log.Fatal(err)
	}
	issued, err := ca.Issue(auth.DefaultNodeName)
	if err != nil {
		log.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "certs")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	write := func(name string, pem []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, pem, 0o600); err != nil {
			log.Fatal(err)
		}
		return path
	}

	credentials, err := auth.Files(write("node.crt", issued.Cert), write("node.key", issued.Key), write("ca.crt", ca.Cert))
	if err != nil {
		log.Fatal(err)
	}
	settings := &auth.TLS{Credentials: credentials, Allow: map[string]auth.Role{"ledger": auth.Lease}}
	fmt.Println("valid for a node:", settings.RequireNode() == nil)
	// Output: valid for a node: true
}

// A rule raises a caller's role for one key prefix.
func ExampleParseRule() {
	rule, err := auth.ParseRule("lease:ledger/")
	if err != nil {
		log.Fatal(err)
	}
	caller := auth.Caller{Role: auth.Read, Rules: []auth.Rule{rule}}
	fmt.Println(caller.RoleFor("ledger/t/ann"), caller.RoleFor("billing/t/ann"))
	// Output: lease read
}
