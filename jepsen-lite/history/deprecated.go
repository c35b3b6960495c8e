package history

// TellsLists is the first release's name for [TellsData] in a fleet's history.
//
// Deprecated: Use [TellsData].
const TellsLists = "lists"

// Lines returns the number of events written.
//
// Deprecated: Use [Writer.Progress].
func (w *Writer) Lines() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lines
}
