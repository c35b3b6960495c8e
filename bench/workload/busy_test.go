package workload

import "testing"

func TestLargestSurvived(t *testing.T) {
	for tolerated, want := range map[int]int{0: 0, 1: 1, 15: 8, 128: 128, 2047: 1024, 5000: 2048} {
		got, err := largestSurvived(2048, func(load int) (bool, error) { return load <= tolerated, nil })
		if got != want || err != nil {
			t.Errorf("a system that tolerates %d gives %d and %v, want %d", tolerated, got, err, want)
		}
	}
}
