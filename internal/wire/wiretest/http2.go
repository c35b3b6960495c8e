package wiretest

import "runtime"

// IsolateHTTP2 must precede a synctest bubble that runs an HTTP/2 server. In Go 1.25, all such
// servers share a pool of channels, and using another bubble's channel is fatal. The test must
// not be parallel.
func IsolateHTTP2(t interface{ Cleanup(func()) }) {
	emptyPools()
	t.Cleanup(emptyPools)
}

func emptyPools() {
	runtime.GC()
	runtime.GC() // an item of a sync.Pool survives one collection
}
