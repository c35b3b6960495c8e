package report

import (
	_ "embed"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"html/template"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"example.com/tenure/internal/input"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// The names of the report's files in a run's directory.
const (
	JSONFile  = "results.json"
	JUnitFile = "junit.xml"
	HTMLFile  = "timeline.html"
	// MarkdownFile has the summary, for example for a step summary in GitHub Actions.
	MarkdownFile = "summary.md"
)

// A Report has a run's verdict, and an explanation of each violation.
type Report struct {
	Judgement    check.Judgement
	Explanations []check.Explanation
	// Program names the tested program in the page's title. It is optional.
	Program string
	// Page is the path of [HTMLFile], which [Report.Text] prints. [Report.WriteFiles] sets it.
	Page string

	history   *history.History
	diagnoser *diagnoser
	overlaps  []overlap
}

// New returns the report of a history that the checkers have evaluated.
func New(h *history.History, j check.Judgement) *Report {
	h = withoutIdleFaults(h)
	r := &Report{Judgement: j, history: h}
	h.Ops = append(slices.Clip(h.Ops), linesAsOps(h)...)
	r.diagnoser = newDiagnoser(h)
	r.overlaps = r.diagnoser.overlaps(j.Findings)
	for _, v := range j.Violations() {
		r.Explanations = append(r.Explanations, check.Explain(h, v))
	}
	return r
}

// withoutIdleFaults returns a copy of h without the network faults that affected no connection.
func withoutIdleFaults(h *history.History) *history.History {
	idle := make(map[uint64]bool)
	for i := range h.Events {
		if e := &h.Events[i]; e.Kind == history.Heal && e.Msg == history.NoConnection {
			idle[e.ID] = true
		}
	}
	out := *h
	out.Faults = slices.DeleteFunc(slices.Clone(h.Faults), func(s history.Span) bool { return idle[s.Event.ID] })
	return &out
}

// WriteFiles writes the report's files into an existing directory.
func (r *Report) WriteFiles(dir string) error {
	for _, f := range []struct {
		name  string
		write func(io.Writer) error
	}{{JSONFile, r.JSON}, {JUnitFile, r.JUnit}, {HTMLFile, r.HTML}, {MarkdownFile, r.markdown}} {
		if err := writeFile(filepath.Join(dir, f.name), f.write); err != nil {
			return fmt.Errorf("write report: %w", err)
		}
	}
	r.Page = filepath.Join(dir, HTMLFile)
	return nil
}

func writeFile(path string, write func(io.Writer) error) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	if err := write(f); err != nil {
		_ = f.Close() // the first error counts
		return err
	}
	return f.Close()
}

// A Summary is the content of [JSONFile].
type Summary struct {
	Verdict    check.Verdict       `json:"verdict"`
	Reasons    []string            `json:"reasons,omitempty"`
	Terms      *history.Terms      `json:"terms"`
	Seconds    float64             `json:"seconds"` // the run's duration, on its own clock
	Operations int                 `json:"operations"`
	Faults     int                 `json:"faults"`
	Findings   []check.Finding     `json:"findings"`
	Coverage   []check.Covered     `json:"coverage"`
	Violations []check.Explanation `json:"violations,omitempty"`
}

// JSON writes the report as a [Summary].
func (r *Report) JSON(w io.Writer) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(Summary{
		Verdict: r.Judgement.Verdict, Reasons: r.Judgement.Reasons, Terms: r.history.Terms,
		Seconds: r.history.Last().Seconds(), Operations: len(r.history.Ops), Faults: len(r.history.Faults),
		Findings: r.Judgement.Findings, Coverage: r.Judgement.Coverage, Violations: r.Explanations,
	})
}

// ReadSummary reads [JSONFile] in a run's directory. An interrupted run may lack that file,
// and the error then matches [os.ErrNotExist].
func ReadSummary(dir string) (*Summary, error) {
	text, err := input.ReadFile(filepath.Join(dir, JSONFile))
	if err != nil {
		return nil, fmt.Errorf("read the report: %w", err)
	}
	s := new(Summary)
	if err := json.Unmarshal(text, s); err != nil {
		return nil, fmt.Errorf("read the report %s: %w", filepath.Join(dir, JSONFile), err)
	}
	return s, nil
}

type junitSuite struct {
	XMLName  xml.Name    `xml:"testsuite"`
	Name     string      `xml:"name,attr"`
	Tests    int         `xml:"tests,attr"`
	Failures int         `xml:"failures,attr"`
	Errors   int         `xml:"errors,attr"`
	Skipped  int         `xml:"skipped,attr"`
	Time     float64     `xml:"time,attr"`
	Cases    []junitCase `xml:"testcase"`
}

type junitCase struct {
	Name    string       `xml:"name,attr"`
	Class   string       `xml:"classname,attr"`
	Time    float64      `xml:"time,attr"`
	Failure *junitReason `xml:"failure"`
	Error   *junitReason `xml:"error"`
	Skipped *junitReason `xml:"skipped"`
	Output  string       `xml:"system-out,omitempty"`
}

type junitReason struct {
	Message string `xml:"message,attr"`
	Text    string `xml:",chardata"`
}

// JUnit writes the report for CI: a case for each checker that applies, and one for
// the coverage, whose output lists what was not tested. Unknown is an error, so that it
// does not pass silently.
func (r *Report) JUnit(w io.Writer) error {
	t := r.history.Terms
	s := junitSuite{Name: fmt.Sprintf("jepsen-lite %s seed %d", t.Arena, t.Seed), Time: r.history.Last().Seconds()}
	class, summary := "jepsen-lite."+t.Arena, strings.Join(r.fullSummary(), "\n")
	findings := r.Judgement.Findings
	if t.Arena == plan.Fleet {
		findings = r.findings()
	}
	for _, f := range findings {
		c := junitCase{Name: f.Checker, Class: class, Time: f.Took.Seconds()}
		switch f.Verdict {
		case check.Violated:
			c.Failure = &junitReason{Message: r.headline(f.Checker), Text: summary + "\n\n" + r.text(f.Checker)}
		case check.Unknown:
			c.Error = &junitReason{Message: "unknown: " + f.Reason}
		case check.Skipped:
			c.Skipped = &junitReason{Message: f.Reason}
		}
		s.add(c)
	}
	c := junitCase{Name: "coverage", Class: class}
	for _, note := range r.untested() {
		c.Output += "not tested: " + note + "\n"
	}
	if r.Judgement.Verdict == check.Unknown {
		c.Error = &junitReason{Message: "unknown: " + strings.Join(r.Judgement.Reasons, "; "), Text: summary}
	}
	s.add(c)
	if _, err := io.WriteString(w, xml.Header); err != nil {
		return err
	}
	e := xml.NewEncoder(w)
	e.Indent("", "  ")
	if err := e.Encode(s); err != nil {
		return err
	}
	_, err := io.WriteString(w, "\n")
	return err
}

func (s *junitSuite) add(c junitCase) {
	s.Tests++
	switch {
	case c.Failure != nil:
		s.Failures++
	case c.Error != nil:
		s.Errors++
	case c.Skipped != nil:
		s.Skipped++
	}
	s.Cases = append(s.Cases, c)
}

// headline returns the sentence for a checker's first violation, in the summary's order and words.
func (r *Report) headline(checker string) string {
	all := r.violations()
	first := slices.IndexFunc(all, func(v check.Violation) bool { return v.Checker == checker })
	return r.diagnoser.diagnose(all[first]).what
}

// text explains all violations of a checker. It leaves their history to the page.
func (r *Report) text(checker string) string {
	var b strings.Builder
	for _, x := range r.Explanations {
		if x.Checker == checker {
			x.Around = nil
			b.WriteString(x.String())
			b.WriteByte('\n')
		}
	}
	return b.String()
}

//go:embed page.html
var pageText string

var page = template.Must(template.New("page").Funcs(template.FuncMap{
	"px":   func(x float64) string { return fmt.Sprintf("%.1f", x) },
	"add":  func(a, b int) int { return a + b },
	"join": func(lines []string) string { return strings.Join(lines, "\n") },
}).Parse(pageText))

// HTML writes the report as one page, which loads no other resources.
func (r *Report) HTML(w io.Writer) error {
	var main *diagram
	var all []*diagram
	var requests []request
	if found := r.mainDiagnoses(r.violations()); len(found) > 0 {
		main = found[0].diagram()
	}
	for _, x := range r.Explanations {
		found := r.diagnoser.diagnose(x.Violation)
		all = append(all, found.diagram())
		requests = append(requests, found.requests...)
	}
	tl := r.timeline(requests)
	return page.Execute(w, struct {
		*Report
		Terms         *history.Terms
		Timeline      *timeline
		Operations    int
		Faults        int
		Seconds       float64
		Coverage      []check.Covered
		Injected      string
		Checkers      map[string]check.Checker
		Findings      []check.Finding
		Summary       []string
		Fleet, Worker bool
		Main          *diagram // of the summary's violation
		Diagrams      []*diagram
	}{r, r.history.Terms, tl, len(r.history.Ops), len(r.history.Faults), tl.end.Seconds(), r.coverage(), r.injected(), byName(), r.findings(), r.fullSummary(), r.isFleet(), r.isWorker(), main, all})
}

func byName() map[string]check.Checker {
	m := make(map[string]check.Checker)
	for _, c := range check.All {
		m[c.Name] = c
	}
	return m
}
