package report

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// The layout of a diagram, in pixels.
const (
	letterWidth   = 7
	diagramMargin = 60 // for a replica's name, and for a time on the axis
	axisHeight    = 22
	boxPitch      = 32
)

const (
	requestColour = "#cfe3f5"
	wrongColour   = "#f6c1bc"
	faultColour   = "#f8dcb8"
)

// A request is one of the few operations that prove a violation.
type request struct {
	*history.Op
	label string
	wrong bool // it contradicts the others
}

func (r request) colour() string {
	if r.wrong {
		return wrongColour
	}
	return requestColour
}

func (r request) String() string {
	return fmt.Sprintf("%s, for %s through %s from %v to %v", r.label, r.Invoke.Key, r.Invoke.Node, r.Call, r.Answered())
}

// describeRequest says what an operation did. For a read of a set, it says what became of value.
func (d *diagnoser) describeRequest(op *history.Op, value uint64) string {
	var label string
	switch e := op.Complete; {
	case op.Invoke.F == history.Put:
		outcome := map[history.Kind]string{history.OK: "ok", history.Fail: "refused", history.Info: "unknown"}[op.Outcome]
		label = fmt.Sprintf("write %d: %s", op.Invoke.Value, outcome)
		if d.Terms.Model == history.ModelCounter {
			label = "add 1: " + outcome
		}
	case d.Terms.Model == history.ModelRegister || d.Terms.Model == history.ModelCounter:
		label = fmt.Sprint("read: ", number(op))
	case value == 0:
		label = "read"
	case e.Twice.Has(value):
		label = fmt.Sprintf("read: has %d twice", value)
	case e.Values.Has(value):
		label = fmt.Sprint("read: has ", value)
	default:
		label = fmt.Sprint("read: lacks ", value)
	}
	if op.Complete != nil && op.Complete.Epoch != 0 {
		label += " @" + lastDigits(op.Complete.Epoch)
	}
	return label
}

// requests labels the operations of a proof. wrong contradicts the others, which can be nil.
func (d *diagnoser) requests(wrong *history.Op, others ...*history.Op) (all []request) {
	ops := append([]*history.Op{wrong}, others...)
	var value uint64 // of the first write
	for _, op := range slices.Backward(ops) {
		if op != nil && op.Invoke.F == history.Put {
			value = op.Invoke.Value
		}
	}
	for i, op := range ops {
		if op != nil && slices.Index(ops, op) == i {
			all = append(all, request{op, d.describeRequest(op, value), op == wrong})
		}
	}
	return all
}

// A diagram shows a violation's requests and the recent faults, with a row for each replica. The axis
// keeps the order of the events but not their distances, because a request can take a thousandth
// of the time between two requests.
type diagram struct {
	Title, Caption string
	Width, Height  int
	Ticks          []tick
	Lanes          []lane
}

// diagram returns nil if no request is part of the proof. The timeline shows a worker's lines better.
func (d *diagnosis) diagram() *diagram {
	if len(d.requests) == 0 || len(d.quotes) > 0 {
		return nil
	}
	type box struct {
		row      string
		from, to time.Duration
		bar
	}
	var boxes []box
	for _, r := range d.requests {
		boxes = append(boxes, box{r.Invoke.Node, r.Call, r.Answered(), bar{Colour: r.colour(), Text: r.label, Title: r.String()}})
	}
	for _, s := range d.faults {
		boxes = append(boxes, box{"fault", s.From, s.To, bar{Colour: faultColour, Text: s.Event.F + " " + short(s.Event.Targets), Title: describe(&s)}})
	}
	slices.SortFunc(boxes, func(a, b box) int { return cmp.Or(cmp.Compare(a.row, b.row), cmp.Compare(a.from, b.from)) })
	var instants []time.Duration
	for _, b := range boxes {
		instants = append(instants, b.from, b.to)
	}
	slices.Sort(instants)
	out := &diagram{Title: d.what, Caption: d.how, Height: axisHeight}
	x, next := make(map[time.Duration]float64), float64(diagramMargin)
	for _, t := range slices.Compact(instants) {
		for _, b := range boxes {
			if b.to == t { // the box must fit its text
				next = max(next, x[b.from]+letterWidth*float64(len(b.Text)+1))
			}
		}
		x[t] = next
		next += diagramMargin
		if t != history.Never {
			out.Ticks = append(out.Ticks, tick{x[t], fmt.Sprintf("%.3fs", t.Seconds())})
		}
	}
	out.Width = int(next)
	for i, b := range boxes {
		if i == 0 || b.row != boxes[i-1].row || b.from < boxes[i-1].to {
			out.Lanes = append(out.Lanes, lane{Y: out.Height, Key: b.row})
			out.Height += boxPitch
		}
		l := &out.Lanes[len(out.Lanes)-1]
		b.X, b.W = x[b.from], x[b.to]-x[b.from]
		l.Bars = append(l.Bars, b.bar)
	}
	return out
}
