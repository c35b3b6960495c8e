package lockers

import (
	"context"
	"fmt"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"example.com/tenure/bench/internal/laps"
)

// OnEtcd runs the load on one session, and closes the client.
func (l Load) OnEtcd(client *clientv3.Client) (laps.Lap, error) {
	defer client.Close()
	session, err := concurrency.NewSession(client)
	if err != nil {
		return laps.Lap{}, err
	}
	defer session.Close()
	keys := l.keys()
	locks := make(map[string]*etcdLock)
	for _, key := range keys {
		locks[key] = &etcdLock{session: session, key: key}
	}
	return laps.Run(context.Background(), func(ctx context.Context, caller int) error {
		lock := locks[keys[caller]]
		lock.local.Lock()
		defer lock.local.Unlock()
		if l.Tuned {
			return lock.cycleQueue(ctx)
		}
		mutex := concurrency.NewMutex(session, lock.key)
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		return mutex.Unlock(ctx)
	}, l.Callers, 0, l.Duration)
}

// An etcdLock is one key in one process.
type etcdLock struct {
	session *concurrency.Session
	key     string
	local   sync.Mutex         // etcd does not exclude the callers of one session from each other
	deletes clientv3.WatchChan // nil until the first wait
}

// cycleQueue locks and unlocks with the same keys and order as concurrency.Mutex, but keeps one watch
// open and reads nothing. The Mutex starts a watch at a past revision for each wait, and the server
// catches such watches up only every 100 ms.
func (l *etcdLock) cycleQueue(ctx context.Context) error {
	client, prefix := l.session.Client(), l.key+"/"
	own := fmt.Sprintf("%s%x", prefix, l.session.Lease())
	queued, err := client.Txn(ctx).Then(
		clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly()),
		clientv3.OpPut(own, "", clientv3.WithLease(l.session.Lease())),
	).Commit()
	if err != nil {
		return err
	}
	ahead := make(map[string]bool)
	for _, kv := range queued.Responses[0].GetResponseRange().Kvs {
		ahead[string(kv.Key)] = true
	}
	for len(ahead) > 0 {
		if l.deletes == nil {
			l.deletes = client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithFilterPut(), clientv3.WithRev(queued.Header.Revision))
		}
		response, open := <-l.deletes
		if !open {
			return fmt.Errorf("the watch of %s has ended", prefix)
		}
		for _, deleted := range response.Events {
			if deleted.Kv.ModRevision > queued.Header.Revision {
				delete(ahead, string(deleted.Kv.Key))
			}
		}
	}
	_, err = client.Delete(ctx, own)
	return err
}
