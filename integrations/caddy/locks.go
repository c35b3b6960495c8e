package caddy

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/caddyserver/caddy/v2"

	"example.com/tenure/client"
	"example.com/tenure/holder"
	tenurecertmagic "example.com/tenure/integrations/certmagic"
	"example.com/tenure/lock"
)

// A lockingStorage is the storage of one configuration. Certificate work can outlive that
// configuration, so the storage has a connection whenever it is in use.
type lockingStorage struct {
	*tenurecertmagic.Storage // for the data and String; it has no locks
	client                   client.Config
	holder                   holder.Config
}

// A connection holds the locks of one storage.
type connection struct {
	*tenurecertmagic.Storage
	cluster *client.Client
	holder  *holder.Holder
	uses    int // the configuration, the running calls and the held locks; guarded by mu
}

var (
	mu          sync.Mutex
	connections = make(map[*lockingStorage]*connection)
)

// use returns the storage's connection, which stays open until a matching call of endUse.
func (s *lockingStorage) use() (*connection, error) {
	mu.Lock()
	defer mu.Unlock()
	if c := connections[s]; c != nil {
		c.uses++
		return c, nil
	}
	cluster, err := client.Dial(s.client)
	if err != nil {
		return nil, err
	}
	config := s.holder
	config.Store = cluster
	h, err := holder.New(config)
	if err != nil {
		return nil, errors.Join(err, cluster.Close())
	}
	connections[s] = &connection{Storage: tenurecertmagic.New(s.Storage, lock.New(h)), cluster: cluster, holder: h, uses: 1}
	return connections[s], nil
}

func (s *lockingStorage) endUse() {
	mu.Lock()
	c := connections[s]
	c.uses--
	if c.uses > 0 {
		mu.Unlock()
		return
	}
	delete(connections, s)
	mu.Unlock()
	_ = c.close() // it holds no lock
}

func (c *connection) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return errors.Join(c.holder.Close(ctx), c.cluster.Close())
}

// releaseIfStopped releases the locks of all configurations, unless Caddy still runs one.
// During a reload, the new configuration is active before the old one is cleaned up.
func releaseIfStopped() (err error) {
	if active := caddy.ActiveContext(); active.Context != nil && active.Err() == nil {
		return nil
	}
	mu.Lock()
	defer mu.Unlock()
	for _, c := range connections {
		err = errors.Join(err, c.close())
	}
	return err
}

// Lock implements certmagic.Locker.
func (s *lockingStorage) Lock(ctx context.Context, name string) error {
	c, err := s.use()
	if err != nil {
		return err
	}
	err = c.Lock(ctx, name)
	if err != nil {
		s.endUse()
	}
	return err
}

// TryLock implements certmagic.TryLocker.
func (s *lockingStorage) TryLock(ctx context.Context, name string) (bool, error) {
	c, err := s.use()
	if err != nil {
		return false, err
	}
	locked, err := c.TryLock(ctx, name)
	if !locked {
		s.endUse()
	}
	return locked, err
}

// RenewLockLease implements certmagic.LockLeaseRenewer.
func (s *lockingStorage) RenewLockLease(ctx context.Context, name string, duration time.Duration) error {
	c, err := s.use()
	if err != nil {
		return err
	}
	defer s.endUse()
	return c.RenewLockLease(ctx, name, duration)
}

// Unlock implements certmagic.Locker.
func (s *lockingStorage) Unlock(ctx context.Context, name string) error {
	c, err := s.use()
	if err != nil {
		return err
	}
	defer s.endUse()
	err = c.Unlock(ctx, name)
	if err == nil {
		s.endUse() // that of the lock
	}
	return err
}
