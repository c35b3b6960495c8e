package report_test

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"regexp"
	"strconv"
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
	if summary, _ := summaryOf(t, r); !strings.Contains(summary, "\n1. "+failure.Message+"\n") {
		t.Errorf("the message is %q, and the summary:\n%s", failure.Message, summary)
	}
	if strings.Contains(failure.Text, "history:") || !strings.Contains(failure.Text, `VIOLATION of key "a"`) {
		t.Errorf("the failure has raw history, or lacks a violation:\n%s", failure.Text)
	}
}

func TestDiagramOfJSONLinesFitsOnAScreen(t *testing.T) {
	for match, label := range map[string]string{"p1": "p1", "0b9f6c1e-7c55-4c0e-9d43-5a1f2e6b8d70": "…d43-5a1f2e6b8d70"} {
		s := &script{tells: []string{history.TellsWork}}
		line := fmt.Sprintf(`{"level":"info","caller":"%s","partition":"%s"}`, strings.Repeat("worker/", 15), match)
		for i := range 40 {
			at := time.Second + time.Duration(i)*50*time.Millisecond
			s.events = append(s.events, history.Event{Kind: history.Work, Node: fmt.Sprint("r", i%2+1), Key: match, Msg: line, Sent: at - 10*time.Millisecond, T: at})
		}
		var page strings.Builder
		if err := s.report(t, nil).HTML(&page); err != nil {
			t.Fatal(err)
		}
		diagram := regexp.MustCompile(`(?s)class="scroll diagram"><svg width="(\d+)".*?</svg>`).FindStringSubmatch(page.String())
		if diagram == nil {
			t.Fatalf("%s: the page has no diagram", match)
		}
		if width, _ := strconv.Atoi(diagram[1]); width > 1100 || strings.Count(diagram[0], ">"+label+"</text>") != 4 {
			t.Errorf("%s: %s", match, diagram[0])
		}
		if !strings.Contains(diagram[0], "worker/worker/") {
			t.Errorf("%s: no tooltip has the line", match)
		}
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
	for _, want := range []string{"after:  command from 1.00s to 3.00s", "<title>command from 1s to 3s</title>", `dy="10">command</text>`} {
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
	if summary, _ := summaryOf(t, s.report(t, nil)); !strings.Contains(summary, "likely: the store accepted a write from an old owner") {
		t.Error(summary)
	}
}

func TestDiagramTellsTheEndOfAJobFromItsStart(t *testing.T) {
	s := &script{tells: []string{history.TellsWork}, done: true}
	for i, f := range []string{"", "", history.Done, history.Done} {
		at := time.Duration(i+1) * time.Second
		s.events = append(s.events, history.Event{Kind: history.Work, F: f, Node: fmt.Sprint("r", i%2+1), Key: "work", Req: fmt.Sprint(17 + i%2), Sent: at, T: at})
	}
	var page strings.Builder
	if err := s.report(t, nil).HTML(&page); err != nil {
		t.Fatal(err)
	}
	for _, label := range []string{"17", "18", "end of 17", "end of 18"} {
		if !strings.Contains(page.String(), `dx="6">`+label+"</text>") {
			t.Errorf("no box has the label %q", label)
		}
	}
}
