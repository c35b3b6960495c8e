package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
	"example.com/tenure/service"
)

func TestExpensesSurviveTheLossOfLocalFiles(t *testing.T) {
	options := &service.Options{HTTP: freeport.For(t), Data: filepath.Join(t.TempDir(), "a #1?"), Peers: []node.Peer{{ID: "r1", Addr: freeport.For(t)}}}
	start := func() (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- run(ctx, options) }()
		return func() {
			cancel()
			if <-done != nil {
				t.Error("the replica failed")
			}
		}
	}
	expect := func(method, path, want string) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
			request, _ := http.NewRequest(method, "http://"+options.HTTP+"/expenses/"+path, nil)
			response, err := http.DefaultClient.Do(request)
			got := fmt.Sprint(err)
			if err == nil {
				body, _ := io.ReadAll(response.Body)
				response.Body.Close()
				got = strings.TrimSpace(fmt.Sprint(response.StatusCode, " ", string(body)))
			}
			if strings.HasPrefix(got, want) {
				return
			} else if err == nil && response.StatusCode != http.StatusServiceUnavailable || time.Now().After(deadline) {
				t.Fatalf("%s %s: got %s, want %s", method, path, got, want)
			}
		}
	}

	stop := start()
	expect("PUT", "ann/1?category=food&cents=1000", "200")
	expect("PUT", "ann/2?category=food&cents=500", "200")
	expect("PUT", "ann/2?category=food&cents=500", "200")
	expect("PUT", "ann/3?category=it's&cents=500", "200")
	expect("PUT", "ann/4?category=food&cents=much", "400")
	stop()
	if err := os.RemoveAll(filepath.Join(options.Data, "sqlite-r1")); err != nil {
		t.Fatal(err)
	}

	defer start()()
	expect("GET", "ann", `200 [{"category":"food","cents":1500,"percent":75},{"category":"it's","cents":500,"percent":25}]`)
	expect("GET", "bob", "200 []")
	expect("DELETE", "ann", "204")
	expect("GET", "ann", "200 []")
}
