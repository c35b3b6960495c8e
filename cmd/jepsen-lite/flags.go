package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure/internal/input"
	"example.com/tenure/jepsen-lite/plan"
)

// parse parses flags that may appear before, between and after n arguments.
func parse(flags *flag.FlagSet, args []string, n int) ([]string, error) {
	flags.SetOutput(io.Discard)
	var rest []string
	for {
		if err := flags.Parse(args); err != nil {
			return nil, fmt.Errorf("%w: %w", errUsage, err)
		}
		if flags.NArg() == 0 {
			break
		}
		rest, args = append(rest, flags.Arg(0)), flags.Args()[1:]
	}
	if len(rest) != n {
		return nil, fmt.Errorf("%w: got the arguments %q, expected %d", errUsage, rest, n)
	}
	return rest, nil
}

func arenaFlag(flags *flag.FlagSet) *string {
	arena := plan.Virtual
	flags.Func("arena", "", func(text string) (err error) {
		arena, err = input.Choice("name", text, plan.Arenas()...)
		return err
	})
	return &arena
}

// durationVar defines a flag that is stored in d, and returns d. Unlike package flag, it says
// what is wrong with a value.
func durationVar(flags *flag.FlagSet, d *time.Duration, name string, value time.Duration) *time.Duration {
	*d = value
	flags.Func(name, "", func(text string) (err error) {
		if *d, err = time.ParseDuration(text); err == nil {
			return nil
		}
		if _, err := strconv.ParseFloat(text, 64); err == nil {
			return fmt.Errorf("the unit is missing: write %[1]ss for seconds or %[1]sms for milliseconds", text)
		}
		return errors.New("must be a duration such as 500ms, 30s or 2m")
	})
	return d
}

// listFlag defines a flag that collects distinct choices from all its occurrences.
func listFlag(flags *flag.FlagSet, name string, choices []string) *input.List {
	var chosen input.List
	flags.Func(name, "", func(text string) error {
		for _, item := range input.Split(text) {
			choice, err := input.Choice("name", item, choices...)
			if err != nil && item == plan.PowerLoss {
				return errors.New("power failures have their own flag, --power-loss, which needs a COMMAND")
			} else if err != nil {
				return err
			}
			if !slices.Contains(chosen, choice) {
				chosen = append(chosen, choice)
			}
		}
		return nil
	})
	return &chosen
}

// operand returns a form of path that cannot be mistaken for a flag.
func operand(path string) string {
	if strings.HasPrefix(path, "-") {
		return "./" + path
	}
	return path
}
