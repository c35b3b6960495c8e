package tenure_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// What the documents say of the repository holds: their links lead somewhere,
// their Go code is code that compiles, and the tests that they name are there.

// documents returns the text of every Markdown page, by path.
func documents(t *testing.T) map[string]string {
	t.Helper()
	return filesWithSuffix(t, ".md")
}

// filesWithSuffix returns the content of the matching files in the repository, by path.
func filesWithSuffix(t *testing.T, suffix string) map[string]string {
	t.Helper()
	texts := make(map[string]string)
	err := filepath.WalkDir(".", func(path string, entry os.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (entry.Name() == ".git" || entry.Name() == "node_modules"):
			return filepath.SkipDir
		case !entry.IsDir() && strings.HasSuffix(path, suffix):
			texts[path] = read(t, path)
		}
		return nil
	})
	if err != nil || len(texts) == 0 {
		t.Fatalf("found %d files named *%s: %v", len(texts), suffix, err)
	}
	return texts
}

func read(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

var (
	link     = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	goBlock  = regexp.MustCompile("(?s)```go\n(.*?)```")
	testName = regexp.MustCompile(`\b(?:Test|Fuzz|Example)[A-Z]\w+`)
	testFunc = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz|Example)\w+)\(`)
)

func TestLinksOfTheDocuments(t *testing.T) {
	for path, text := range documents(t) {
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			target, heading, _ := strings.Cut(m[1], "#")
			if strings.Contains(target, "://") {
				continue
			}
			to := path
			if target != "" {
				to = filepath.Join(filepath.Dir(path), target)
			}
			if _, err := os.Stat(to); err != nil {
				t.Errorf("%s links to %s: %v", path, m[1], err)
			} else if heading != "" && !hasHeading(read(t, to), heading) {
				t.Errorf("%s links to %s, which has no such heading", path, m[1])
			}
		}
	}
}

// hasHeading reports whether a document has a heading that is called so in a
// link.
func hasHeading(text, anchor string) bool {
	for _, line := range strings.Split(text, "\n") {
		title := strings.TrimLeft(line, "#")
		if title == line {
			continue
		}
		slug := regexp.MustCompile(`[^\w\- ]`).ReplaceAllString(strings.ToLower(strings.TrimSpace(title)), "")
		if strings.ReplaceAll(slug, " ", "-") == anchor {
			return true
		}
	}
	return false
}

// Each Go block in the documents is an excerpt of a source file, so it compiles.
func TestCodeOfTheDocuments(t *testing.T) {
	var code strings.Builder
	for _, source := range filesWithSuffix(t, ".go") {
		code.WriteString(plain(source))
	}
	found := 0
	for path, text := range documents(t) {
		for _, m := range goBlock.FindAllStringSubmatch(text, -1) {
			found++
			if !strings.Contains(code.String(), plain(m[1])) {
				t.Errorf("%s has code that is in no source file:\n%s", path, m[1])
			}
		}
	}
	if found == 0 {
		t.Error("the documents have no code")
	}
}

// plain is code without its indentation.
func plain(code string) string {
	lines := strings.Split(strings.TrimSpace(code), "\n")
	for i := range lines {
		lines[i] = strings.TrimSpace(lines[i])
	}
	return strings.Join(lines, "\n")
}

func TestTestsThatTheDocumentsName(t *testing.T) {
	there := make(map[string]bool)
	for _, source := range filesWithSuffix(t, "_test.go") {
		for _, m := range testFunc.FindAllStringSubmatch(source, -1) {
			there[m[1]] = true
		}
	}
	for path, text := range documents(t) {
		for _, name := range testName.FindAllString(text, -1) {
			if !there[name] {
				t.Errorf("%s names %s, which is no test", path, name)
			}
		}
	}
}

// Each recovery procedure names the test or script that exercises it, in a comment.
func TestRecipesWereTried(t *testing.T) {
	table := regexp.MustCompile(`(?m)^\| Incident \| Procedure \|\n\| --- \| --- \|\n((?:\|.*\n)+)`)
	var text string
	for _, page := range documents(t) {
		for _, m := range table.FindAllStringSubmatch(page, -1) {
			text += m[1]
		}
	}
	recipes := regexp.MustCompile(`(?m)^\| (.*) \| (.*) \|$`).FindAllStringSubmatch(text, -1)
	if len(recipes) < 10 {
		t.Fatalf("%d recipes", len(recipes))
	}
	for _, r := range recipes {
		if !testName.MatchString(r[2]) && !strings.Contains(r[2], ".txtar") {
			t.Errorf("nothing is said to have tried the recipe for %q", r[1])
		}
	}
}

// docs/design/architecture.md leads to functions that are where it says.
func TestArchitectureLeadsSomewhere(t *testing.T) {
	page, err := os.ReadFile("docs/design/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	steps := regexp.MustCompile("(?m)^\\| `(?:(\\w+)\\.)?(\\w+)` \\| `([\\w/]+\\.go)` \\|").FindAllStringSubmatch(string(page), -1)
	if len(steps) == 0 {
		t.Fatal("no steps")
	}
	for _, step := range steps {
		source, err := os.ReadFile(step[3])
		receiver := ""
		if step[1] != "" {
			receiver = `\(\w+ \*?` + step[1] + `(?:\[T\])?\) `
		}
		if err != nil || !regexp.MustCompile(`(?m)^func `+receiver+step[2]+`\(`).Match(source) {
			t.Errorf("%s.%s is not in %s", step[1], step[2], step[3])
		}
	}
}
