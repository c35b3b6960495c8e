package cli

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"example.com/tenure/internal/settings"
)

// warnOfNearMisses warns about ignored variables that resemble one that the command reads.
func (c *call) warnOfNearMisses() {
	var known []string
	for _, row := range c.rows {
		if name := settings.Variable("TENURE_", row.name); strings.Contains(row.usage, "$"+name) {
			known = append(known, name)
		}
		if c.variable != nil {
			name, _ := c.variable(row.name)
			known = append(known, name)
		}
	}
	for _, miss := range settings.NearMisses(c.env, known) {
		c.warn(fmt.Sprintf("%s is ignored; did you mean %s?", miss.Name, miss.Meant))
	}
}

var (
	// tokenFlag matches --token with its value, in arguments that are joined by newlines.
	tokenFlag = regexp.MustCompile(`(?m)^--?token[=\n]\s*(\S+)`)
	// keyLine matches a line of PEM, which an unquoted $(cat FILE) turns into an argument.
	keyLine = regexp.MustCompile(`(?m)^[A-Za-z0-9+/]{64}$`)
)

// secretsOf returns the tokens and the parts of private keys that a command was given.
func secretsOf(args []string, token string) []string {
	line := strings.Join(args, "\n")
	secrets := []string{strings.TrimSpace(token)}
	for _, match := range tokenFlag.FindAllStringSubmatch(line, -1) {
		secrets = append(secrets, match[1])
	}
	if strings.Contains(line, "-----BEGIN") {
		secrets = append(secrets, keyLine.FindAllString(line, -1)...)
	}
	const shortestToken = 20
	return slices.DeleteFunc(secrets, func(s string) bool { return len(s) < shortestToken })
}
