package plan

// A Document is a plan of any format that can validate itself.
//
// Deprecated: Use [Plan], which covers every arena.
type Document[P any] interface {
	*P
	Validate() error
}

// Read reads and validates the document in a file.
//
// Deprecated: Use [ReadFile].
func Read[P any, D Document[P]](path string) (*P, error) { return readFile(path, Decode[P, D]) }

// Decode parses and validates a JSON document.
//
// Deprecated: Use [Parse].
func Decode[P any, D Document[P]](text []byte) (*P, error) {
	p := new(P)
	if err := decodeStrict(text, p); err != nil {
		return nil, err
	}
	return p, D(p).Validate()
}

// Write writes a document as indented JSON.
//
// Deprecated: Use [Plan.WriteFile].
func Write(path string, p any) error { return writeFile(path, p) }
