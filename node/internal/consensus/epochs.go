package consensus

import (
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/internal/bootstrap"
)

// An epochMonitor warns, once per hour, while the assumption of [bootstrap.EpochBase] is broken.
type epochMonitor struct {
	log  hclog.Logger
	next time.Time // No warning is logged before this time.
}

func (m *epochMonitor) check(now time.Time, highest uint64) {
	if base := bootstrap.EpochBase(now); highest > base && !now.Before(m.next) {
		m.next = now.Add(time.Hour)
		m.log.Warn("epochs are ahead of the clock; a restore needs --epoch-above, and a new bootstrap would repeat epochs",
			"highest_epoch", highest, "clock_epoch", base)
	}
}
