package workload

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestChooseEvents(t *testing.T) {
	if all, err := chooseEvents(nil); err != nil || len(all) != len(allEvents) {
		t.Errorf("without names, got %d events and the error %v; want all", len(all), err)
	}
	if one, err := chooseEvents([]string{crash}); err != nil || len(one) != 1 || one[0].name != crash {
		t.Errorf("got %v and the error %v; want only crash", one, err)
	}
	if _, err := chooseEvents([]string{crash, "flood"}); err == nil || !strings.Contains(err.Error(), deadHost) {
		t.Errorf("an unknown event gives %v; want the list of events", err)
	}
}

func TestSurvivorMetricsSumGatesAndKeepTheHighestTerm(t *testing.T) {
	var got survivorMetrics
	for _, metrics := range []string{
		"tenure_term 4\ntenure_holder_fenced_total 1\n",
		"tenure_term 3\ntenure_holder_fenced_total 0\n",
		"tenure_holder_fenced_total{holder=\"spare\"} 2\n",
	} {
		if err := got.add(metrics); err != nil {
			t.Fatal(err)
		}
	}
	if want := (survivorMetrics{closedGates: 3, term: 4}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if err := got.add("tenure_term 4\n"); err == nil {
		t.Error("metrics without a count of closed gates were accepted")
	}
}

func TestAnAbandonedBackendFailsItsRunningRequests(t *testing.T) {
	var b backend
	b.awaited, b.abandon = context.WithCancel(t.Context())
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		b.abandon()
		<-t.Context().Done()
	}))
	t.Cleanup(server.Close)
	b.addr = server.Listener.Addr().String()
	b.listed.Store(true)
	b.ready.Store(true)
	_, err := balancer{&b}.send(t.Context(), http.MethodPut, "/")
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want a cancellation", err)
	}
}
