package main

import (
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"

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

// listFlag defines a flag that collects distinct choices from all its occurrences.
func listFlag(flags *flag.FlagSet, name string, choices []string) *input.List {
	var chosen input.List
	flags.Func(name, "", func(text string) error {
		for _, item := range input.Split(text) {
			choice, err := input.Choice("name", item, choices...)
			if err != nil {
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
