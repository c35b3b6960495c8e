package app

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"sync"
)

// A script recognizes the digests that a database may have recorded for a migration. Releases
// record that of the exact text, so the variants that are no edit have to be enumerated.
type script struct {
	digest   string
	variants func() map[string]bool
}

func newScripts(migrations []string) (scripts []script) {
	for _, text := range migrations {
		variants := sync.OnceValue(func() map[string]bool { return variantDigests(text) })
		scripts = append(scripts, script{digest(text), variants})
	}
	return scripts
}

func (s script) matches(recorded string) bool { return recorded == s.digest || s.variants()[recorded] }

func digest(script string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(script))) }

// variantDigests covers both line endings, and other white space at the end of the text.
// The TypeScript SDK has the same rules.
func variantDigests(text string) map[string]bool {
	toLF := strings.NewReplacer("\r\n", "\n").Replace
	toCRLF := strings.NewReplacer("\r\n", "\r\n", "\n", "\r\n").Replace
	body := strings.TrimRight(text, " \t\r\n")
	digests := make(map[string]bool)
	for _, start := range []string{body, toLF(body), toCRLF(body)} {
		for _, ending := range append(commonEndings(), text[len(body):]) {
			digests[digest(start+toLF(ending))] = true
			digests[digest(start+toCRLF(ending))] = true
		}
	}
	return digests
}

// commonEndings returns all white space of up to four characters, and the indented last line of
// a string literal.
func commonEndings() []string {
	endings := []string{""}
	for i := 0; len(endings[i]) < 4; i++ {
		endings = append(endings, endings[i]+" ", endings[i]+"\t", endings[i]+"\n")
	}
	for width := 4; width <= 16; width++ {
		endings = append(endings, "\n"+strings.Repeat(" ", width), "\n"+strings.Repeat("\t", width))
	}
	return endings
}
