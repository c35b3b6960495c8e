package input

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"example.com/tenure"
)

// Path expands a leading "~/", which a shell leaves alone after "=" and in quotes. A path
// that exists as written is kept, because 0.2.0 created data directories there. The error
// is a [*tenure.InvalidError] for field.
func Path(field, text string) (string, error) {
	first, rest, nested := strings.Cut(filepath.ToSlash(text), "/")
	if first != "~" && !(nested && strings.HasPrefix(first, "~")) {
		return text, nil
	}
	if _, err := os.Lstat(text); err == nil {
		return text, nil
	}
	home, err := os.UserHomeDir()
	if err != nil || first != "~" {
		return "", &tenure.InvalidError{Field: field, Value: strconv.Quote(text), Bound: `a path without "~", which cannot be expanded here`}
	}
	return filepath.Join(home, rest), nil
}
