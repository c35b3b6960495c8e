package plan

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"

	"example.com/tenure/internal/input"
)

// ReadFile reads and validates a plan. The file may be compressed with gzip.
func ReadFile(path string) (*Plan, error) { return readFile(path, Parse) }

// Parse parses and validates a JSON plan written by any release. Unknown fields
// and trailing data are errors.
func Parse(text []byte) (*Plan, error) {
	// The first release's fleet plans list their keys. All others count them.
	var listed struct {
		Plan
		Keys []string `json:"keys"`
	}
	if decodeStrict(text, &listed) == nil && listed.Arena == Fleet && listed.Keys != nil {
		p := &listed.Plan
		p.Keys, p.Names = len(listed.Keys), listed.Keys
		for i := range p.Kinds {
			p.Kinds[i] = FleetKind(p.Kinds[i])
		}
		for i := range p.Faults {
			p.Faults[i].Kind = FleetKind(p.Faults[i].Kind)
		}
		return p, p.Validate()
	}
	p := new(Plan)
	if err := decodeStrict(text, p); err != nil {
		return nil, err
	}
	return p, p.Validate()
}

// FleetKind returns the name of a fault kind in the [Fleet] arena. That arena has
// no nodes, so "kill" and "pause" mean [KillHolder] and [PauseHolder].
func FleetKind(kind string) string {
	switch kind {
	case Kill:
		return KillHolder
	case Pause:
		return PauseHolder
	}
	return kind
}

// WriteFile writes the plan as indented JSON.
func (p *Plan) WriteFile(path string) error { return writeFile(path, p) }

func readFile[P any](path string, parse func([]byte) (*P, error)) (*P, error) {
	text, err := input.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read plan: %w", err)
	}
	p, err := parse(text)
	if err != nil {
		return nil, fmt.Errorf("plan %s: %w", path, err)
	}
	return p, nil
}

func decodeStrict[P any](text []byte, p *P) error {
	text = input.TrimBOM(text)
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(p); errors.Is(err, io.EOF) {
		return errors.New("the plan is empty")
	} else if err != nil {
		return withLine(text, err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("more than one object")
	}
	return nil
}

// withLine adds the line number to a JSON error, if the error has a position.
func withLine(text []byte, err error) error {
	var syntax *json.SyntaxError
	var mismatch *json.UnmarshalTypeError
	offset, hint := -1, ""
	if errors.As(err, &syntax) {
		offset = min(int(syntax.Offset), len(text))
		if trailingComma.Match(text[:offset]) {
			hint = ": remove the comma before it"
		}
	} else if errors.As(err, &mismatch) {
		offset = min(int(mismatch.Offset), len(text))
	} else if errors.Is(err, io.ErrUnexpectedEOF) {
		offset = len(bytes.TrimRight(text, " \t\r\n"))
	} else if quoted := quotedText.FindString(err.Error()); quoted != "" { // an unknown field or a bad duration
		offset = bytes.Index(text, []byte(quoted))
	}
	if offset < 0 {
		return err
	}
	return fmt.Errorf("line %d: %w%s", 1+bytes.Count(text[:offset], []byte("\n")), err, hint)
}

var (
	trailingComma = regexp.MustCompile(`,\s*[\]}]$`)
	quotedText    = regexp.MustCompile(`"[^"]*"$`)
)

func writeFile[P any](path string, p P) error {
	text, err := json.MarshalIndent(p, "", "  ")
	if err == nil {
		err = os.WriteFile(path, append(text, '\n'), 0o644)
	}
	if err != nil {
		return fmt.Errorf("write plan: %w", err)
	}
	return nil
}
