package link

// An Outcome says whether a call ran. Package fleet exports the same values.
type Outcome int

// The outcomes of a call.
const (
	Unknown     Outcome = iota // it may have run
	NotExecuted                // it did not run
	Done                       // its result is final
)
