// Package rerun saves the command of a jepsen-lite run of a user's service, so that
// "jepsen-lite replay" and "jepsen-lite shrink" can run it with another plan.
package rerun

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"example.com/tenure/internal/input"
)

// File is the name of the saved command in a run's directory.
const File = "command.json"

// A Command takes its plan from JEPSENLITE_PLAN and its output directory from JEPSENLITE_DIR.
type Command struct {
	Dir  string   `json:"dir"` // the working directory
	Args []string `json:"args"`
}

// Save writes args and the current working directory to runDir.
func Save(runDir string, args ...string) error {
	dir, err := os.Getwd()
	if err != nil {
		return fmt.Errorf("save the run's command: %w", err)
	}
	text, err := json.MarshalIndent(Command{dir, args}, "", "  ")
	if err != nil {
		return fmt.Errorf("save the run's command: %w", err)
	}
	return os.WriteFile(filepath.Join(runDir, File), append(text, '\n'), 0o644)
}

// Load reads the command in runDir. If its working directory does not exist, as in
// a run from another machine, the result has none.
func Load(runDir string) (c Command, err error) {
	path := filepath.Join(runDir, File)
	text, err := input.ReadFile(path)
	if err != nil {
		return c, err
	}
	if err := json.Unmarshal(text, &c); err != nil {
		return c, fmt.Errorf("%s: %w", path, err)
	}
	if len(c.Args) == 0 {
		return c, fmt.Errorf("%s: args is empty", path)
	}
	if _, err := os.Stat(c.Dir); err != nil {
		c.Dir = ""
	}
	return c, nil
}
