package storage

import (
	"testing"

	"example.com/tenure/internal/leaktest"
	"example.com/tenure/internal/longtest"
)

func TestMain(m *testing.M) {
	longtest.RealFiles()
	longtest.RelaxGC()
	leaktest.Main(m)
}
