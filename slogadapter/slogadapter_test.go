package slogadapter_test

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
	"example.com/tenure/slogadapter"
)

// A node's lines come with their level, the name of who logs, and their values.
func TestNodeLogsToSlog(t *testing.T) {
	var text lockedBuffer
	log := slog.New(slog.NewJSONHandler(&text, &slog.HandlerOptions{Level: slog.LevelInfo}))
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	addr := freeport.For(t)
	n, err := node.Open(ctx, node.Config{ID: "n1", Listen: addr, Peers: []node.Peer{{ID: "n1", Addr: addr}},
		Storage: node.MemoryStorage(), Logger: slogadapter.New(log)})
	if err != nil {
		t.Fatal(err)
	}
	if err := n.WaitReady(ctx); err != nil {
		t.Error(err)
	}
	if err := n.Close(); err != nil {
		t.Error(err)
	}
	for _, want := range []string{`"level":"INFO","msg":"leading","logger":"n1","term":`, `"logger":"n1.raft"`} {
		for !strings.Contains(text.String(), want) { // Close waits only a moment for who writes the log
			if ctx.Err() != nil {
				t.Fatalf("%s is not in\n%s", want, text.String())
			}
			time.Sleep(time.Millisecond)
		}
	}
	if strings.Contains(text.String(), "DEBUG") {
		t.Error("lines below the level were logged")
	}
}

type lockedBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func TestSourceAndFormat(t *testing.T) {
	var out strings.Builder
	slogadapter.New(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{AddSource: true}))).Info("line", "size", hclog.Fmt("%dMB", 3))
	if line := out.String(); !strings.Contains(line, "slogadapter_test.go:") || !strings.Contains(line, "size=3MB") {
		t.Errorf("got %s", line)
	}
}
