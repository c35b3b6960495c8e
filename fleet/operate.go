package fleet

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/lifecycle"
	"example.com/tenure/internal/fleet/load"
	"example.com/tenure/internal/fleet/local"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

const (
	// maxReplies limits the keys that a replica holds to reply to operators' orders.
	maxReplies = 16
	// shownRequests is how many of a tenant's running requests a reply lists.
	shownRequests = 3
)

var errReopenOrdered = errors.New("an operator asked to reopen the tenant")

// noteOrders wakes the monitor while an order is pending, and once more afterwards.
func (m *monitor[T]) noteOrders(pending bool) {
	if pending || m.hadOrders {
		task.Signal(m.ordered)
	}
	m.hadOrders = pending
}

// followOrders carries out the pending orders of operators. It takes and returns the keys
// of this replica's replies, by the ID of their order.
func (m *monitor[T]) followOrders(before map[string]string) map[string]string {
	f := m.f
	orders := read(f, (*state.Table).Orders)
	replies := m.followDeletions(orders)
	for _, order := range orders {
		info := f.tenants.Inspect(order.Tenant)
		switch {
		case order.Verb == keys.Reopen && info.Phase == lifecycle.Serving && order.ID == strconv.FormatUint(info.Epoch, 10):
			f.cfg.Logger.Info("reopening a tenant for an operator", "tenant", order.Tenant)
			f.tenants.Reopen(order.Tenant, errReopenOrdered)
		case order.Verb != keys.Show || len(replies) >= maxReplies:
		case before[order.ID] != "":
			replies[order.ID] = before[order.ID]
		default:
			replies[order.ID] = load.Report{Reply: m.reply(order.ID, info)}.Key(f.keys.Reports(f.me))
		}
	}
	return replies
}

// A deletion is a call of Delete for an operator. It is cancelled when the order is withdrawn.
type deletion struct {
	cancel context.CancelFunc
	reply  atomic.Pointer[load.Reply]
}

// followDeletions starts the deletions that are addressed to this replica, each once. It
// returns the keys of the replies of those that have ended.
func (m *monitor[T]) followDeletions(orders []keys.Instruction) map[string]string {
	f, before, replies := m.f, m.deletions, make(map[string]string)
	m.deletions = make(map[string]*deletion)
	for _, order := range orders {
		if order.Verb != keys.Delete || !strings.HasPrefix(order.ID, keys.Addressee(f.me)) {
			continue
		}
		d := before[order.ID]
		delete(before, order.ID)
		if d == nil {
			ctx, cancel := context.WithCancel(f.life)
			d = &deletion{cancel: cancel}
			f.work.Go(func() {
				d.reply.Store(m.deleteFor(ctx, order))
				task.Signal(m.ordered)
			})
		}
		m.deletions[order.ID] = d
		if d.reply.Load() != nil {
			replies[order.ID] = load.Report{Reply: d.reply.Load()}.Key(f.keys.Reports(f.me))
		}
	}
	for _, withdrawn := range before {
		withdrawn.cancel()
	}
	return replies
}

func (m *monitor[T]) deleteFor(ctx context.Context, order keys.Instruction) *load.Reply {
	// A replica that was cut off may not have seen that the operator has since sent the order to another
	// replica.
	pending := func(t *state.Table) bool { return slices.Contains(t.Orders(), order) }
	err := m.f.tenants.Delete(ctx, &local.Query{Tenant: order.Tenant, Valid: pending})
	reply := &load.Reply{Order: order.ID, Unsupported: errors.Is(err, errors.ErrUnsupported)}
	if err == nil {
		m.f.cfg.Logger.Info("deleted a tenant for an operator", "tenant", order.Tenant)
		return reply
	}
	if to, moved := err.(*ElsewhereError); moved {
		reply.Retry = to.id
	} else if again(err) {
		reply.Retry = m.f.me
	}
	reply.Error = &load.Problem{Cause: load.Cause(err)}
	return reply
}

func (m *monitor[T]) reply(order string, info local.Info) *load.Reply {
	reply := &load.Reply{Order: order, Waiting: info.Waiting, Running: len(info.Running)}
	if info.Phase != lifecycle.Absent {
		reply.Phase = info.Phase.String()
	}
	for _, r := range slices.Backward(info.Running[max(len(info.Running)-shownRequests, 0):]) {
		reply.Oldest = append(reply.Oldest, load.Running{Route: r.Route, Millis: time.Since(r.Began).Milliseconds(), Stream: r.Stream})
	}
	if last, ok := m.failures.Last(info.Tenant); ok {
		reply.Error = &last
	} else if info.LastError != nil && !errors.Is(info.LastError, errReopenOrdered) {
		// This error comes from Warm or Close.
		reply.Error = &load.Problem{Kind: "move", Since: time.Now().Unix(), Cause: load.Cause(info.LastError)}
	}
	return reply
}
