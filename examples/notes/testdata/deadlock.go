package main

import (
	"net/http"
	"time"
)

// deadlocking makes a faulty release for .ci/checks/kubernetes. It passes its probes, but no
// request returns from 20 s after its start, which is within the manifest's minReadySeconds.
func deadlocking(next http.Handler) http.Handler {
	began := time.Now()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if time.Since(began) > 20*time.Second {
			select {}
		}
		next.ServeHTTP(w, r)
	})
}
