package sqlitedb

import (
	"testing"

	"example.com/tenure/internal/longtest"
)

func TestMain(m *testing.M) {
	longtest.RealFiles()
	longtest.RelaxGC()
	m.Run()
}
