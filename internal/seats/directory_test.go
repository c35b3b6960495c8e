package seats

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"example.com/tenure/internal/httpapi"
)

// A process can be killed after any rename of a replacement. The next start completes it.
func TestInterruptedReplacement(t *testing.T) {
	const aside = "superseded-1"
	for renames := range 2*len(nodeFiles) + 1 {
		d := directory(t.TempDir())
		must := func(err error) {
			if err != nil {
				t.Fatalf("after %d renames: %v", renames, err)
			}
		}
		must(os.Mkdir(d.path(recovering), 0o700))
		must(os.Mkdir(d.path(aside), 0o700))
		want := map[string]string{d.path("owners"): "mine"}
		must(os.WriteFile(d.path("owners"), []byte("mine"), 0o600))
		for i, name := range nodeFiles {
			old, recovered := d.path(name), d.path(recovering, name)
			if i < renames {
				old = d.path(aside, name)
			}
			if i+len(nodeFiles) < renames {
				recovered = d.path(name)
			}
			must(os.WriteFile(old, []byte("old"), 0o600))
			must(os.WriteFile(recovered, []byte("new"), 0o600))
			want[d.path(aside, name)] = "old"
			want[d.path(name)] = "new"
		}
		intent := "\n" + recovering
		if renames <= len(nodeFiles) {
			intent = aside + intent
		}
		must(os.WriteFile(d.path(replacementFile), []byte(intent), 0o600))
		for range 2 {
			_, err := d.load("")
			must(err)
		}
		for path, content := range want {
			if got, err := os.ReadFile(path); string(got) != content {
				t.Errorf("after %d renames, %s has %q, want %q: %v", renames, path, got, content, err)
			}
		}
	}
}

func TestLineageFormat(t *testing.T) {
	const format1 = `{"format":1,"cluster_id":"new","predecessors":["old"],"largest_ttl_ms":30000,"highest_epoch":7}`
	want := httpapi.Lineage{ClusterID: "new", Predecessors: []string{"old"}, LargestTTLMillis: 30000, HighestEpoch: 7}
	d := directory(t.TempDir())
	if err := d.save(want); err != nil {
		t.Fatal(err)
	}
	if text, _ := os.ReadFile(d.path(lineageFile)); string(text) != format1 {
		t.Errorf("wrote %s", text)
	}
	if got, err := d.load(""); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("read %+v, %v", got, err)
	}
	for _, text := range []string{`{"format":2}`, format1[:20]} {
		if err := d.write(lineageFile, []byte(text)); err != nil {
			t.Fatal(err)
		}
		if _, err := d.load(""); err == nil || !strings.Contains(err.Error(), lineageFile) {
			t.Errorf("%s: %v", text, err)
		}
	}
}
