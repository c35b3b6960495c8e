package main

import (
	"path/filepath"
	"regexp"
)

// launcher matches the words that can precede a program in a command: an interpreter, a flag or a variable.
var launcher = regexp.MustCompile(`(^|/)(env|(ba)?sh|python[\d.]*|node|bun|deno|ruby|php|java|go|run)$|^-|=`)

// programName returns the name of the program that a command starts, or "". It omits the arguments, which can be secrets.
func programName(command []string) string {
	for _, word := range command {
		if word == "-c" || word == "-e" {
			break // an inline script has no name
		}
		if !launcher.MatchString(word) {
			return filepath.Base(word)
		}
	}
	return ""
}
