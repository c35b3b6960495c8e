package fleet

import (
	"testing"

	"example.com/tenure/jepsen-lite/history"
)

func TestHistoryVersionOfEachModel(t *testing.T) {
	for model, want := range map[string]int{history.ModelSet: 2, history.ModelCounter: 4, history.ModelLater: 5} {
		terms := history.Terms{Version: 2}
		(&Config{Model: model}).addModel(&terms)
		if terms.Version != want {
			t.Errorf("%s: version %d, want %d", model, terms.Version, want)
		}
	}
}
