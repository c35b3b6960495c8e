package exposition

// FloatCounter is [Writer.Counter] for a fractional value, such as seconds.
func (w *Writer) FloatCounter(name, help string, value float64, labels ...string) {
	w.add(name, help, "counter", name, value, labels)
}
