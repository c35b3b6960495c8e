package virtual

import "example.com/tenure/jepsen-lite/history"

// Progress counts what a run has done so far.
//
// Deprecated: Use [history.Progress].
type Progress = history.Progress
