package cli

import "example.com/tenure/durable"

// Linked is what a build of the program adds from modules that the root module does
// not require.
type Linked struct {
	Schemes durable.Schemes // the URLs of stores; directories always work
}

// linked is set once, by Main.
var linked Linked
