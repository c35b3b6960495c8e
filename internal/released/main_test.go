package released_test

import (
	"testing"

	"example.com/tenure/internal/longtest"
)

func TestMain(m *testing.M) {
	longtest.RelaxGC()
	m.Run()
}
