package report_test

import (
	"bytes"
	"encoding/xml"
	"strings"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

func TestSummaryNamesTheLinkToAServerFirst(t *testing.T) {
	s := &script{key: "k"}
	s.span(1000, 3000, history.Event{Kind: history.Fault, F: "partition", Targets: []string{"r1>r2", "r1>r3", "r1>redis"}}, history.Event{Kind: history.Heal})
	s.write(10, 20, "r1", 1, 1)
	mistakes["no gate"](s)
	summary, _ := summaryOf(t, s.report(t, nil))
	if !strings.Contains(summary, "partition of r1>redis, r1>r2 and 1 more") {
		t.Error(summary)
	}
}

func TestJUnitAgreesWithTheSummary(t *testing.T) {
	s := paused()
	s.key = "a" // the checker finds this key's violation first, although it is the later one
	s.write(5000, 5010, "r2", 2, 1)
	s.read(6000, "r2", 2)
	s.key = "b"
	s.write(980, 990, "r1", 1, 2)
	s.read(2200, "r2", 2)
	r := s.report(t, nil)
	var b bytes.Buffer
	if err := r.JUnit(&b); err != nil {
		t.Fatal(err)
	}
	var suite struct {
		Failures []struct {
			Message string `xml:"message,attr"`
			Text    string `xml:",chardata"`
		} `xml:"testcase>failure"`
	}
	if err := xml.Unmarshal(b.Bytes(), &suite); err != nil || len(suite.Failures) != 1 {
		t.Fatalf("%v: %s", err, &b)
	}
	failure := suite.Failures[0]
	if summary, _ := summaryOf(t, r); !strings.HasPrefix(summary, "VIOLATION: "+failure.Message+" (seed 0)\n") {
		t.Errorf("the message is %q, and the summary:\n%s", failure.Message, summary)
	}
	if strings.Contains(failure.Text, "history:") || !strings.Contains(failure.Text, `VIOLATION of key "a"`) {
		t.Errorf("the failure has raw history, or lacks a violation:\n%s", failure.Text)
	}
}

func TestFaultWithoutTargets(t *testing.T) {
	s := &script{key: "k"}
	s.span(1000, 3000, history.Event{Kind: history.Fault, F: "command"}, history.Event{Kind: history.Heal})
	s.write(10, 20, "r1", 1, 1)
	mistakes["no gate"](s)
	var page strings.Builder
	if err := s.report(t, nil).HTML(&page); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"after:    the fault command ran", "faults:   command from 1.00s to 3.00s", "command from 1.000000s", "<title>command from 1s to 3s</title>", `dy="10">command</text>`} {
		if !strings.Contains(page.String(), want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}

func TestLateWriteOfADeadOwnerHasItsCause(t *testing.T) {
	s := &script{key: "k"}
	s.write(1100, 2000, "", 0, 7)
	s.read(3000, "r2", 2)
	s.read(6000, "r2", 2, 7)
	s.events = append(s.events, history.Event{
		Kind: history.Note, F: history.Delivered, Node: "r3", Key: "k", Epoch: 1, Sent: time.Second, Until: 5 * time.Second, T: 8 * time.Second,
	})
	if summary, _ := summaryOf(t, s.report(t, nil)); !strings.Contains(summary, "likely:   the store accepted a write from an old owner") {
		t.Error(summary)
	}
}
