// Package report presents the result of a run as text, JSON, JUnit XML, Markdown and a
// self-contained HTML page.
//
//	r := report.New(h, check.Judge(h))
//	err := r.WriteFiles("out")
package report
