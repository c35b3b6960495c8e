package main

import (
	"context"
	"encoding/json"
	"errors"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

// An etcdStore takes a [concurrency.Mutex] around each read-modify-write. Its bugs are:
//
//   - no-fencing: the write does not check that the mutex is still held
//     (https://github.com/etcd-io/etcd/issues/11457).
//   - retry: a write is repeated after an error, although etcd may have applied it.
type etcdStore struct {
	client   *clientv3.Client
	sessions sync.Map // *concurrency.Session by key
}

func openEtcd() (store, error) {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{*etcdAddr}, Logger: zap.NewNop()})
	return &etcdStore{client: client}, err
}

func (s *etcdStore) session(ctx context.Context, key string) (*concurrency.Session, error) {
	if session, ok := s.sessions.Load(key); ok {
		return session.(*concurrency.Session), nil
	}
	lease, err := s.client.Grant(ctx, int64(ttl.Seconds()))
	if err != nil {
		return nil, err
	}
	session, err := concurrency.NewSession(s.client, concurrency.WithLease(lease.ID))
	if err == nil {
		s.sessions.Store(key, session)
	}
	return session, err
}

func (s *etcdStore) add(ctx context.Context, key string, value int64) error {
	err := s.addOnce(ctx, key, value)
	if err != nil && !errors.Is(err, errLocked) && *bug == "retry" {
		ctx, cancel := context.WithTimeout(context.Background(), 2**ttl)
		defer cancel()
		return s.addOnce(ctx, key, value)
	}
	return err
}

func (s *etcdStore) addOnce(ctx context.Context, key string, value int64) error {
	session, err := s.session(ctx, key)
	if err != nil {
		return err
	}
	mutex := concurrency.NewMutex(session, "lock/"+key)
	if err = mutex.Lock(ctx); err == nil {
		err = s.update(ctx, mutex, key, value)
	}
	if err != nil || mutex.Unlock(ctx) != nil {
		s.sessions.Delete(key)
		_ = session.Close() // otherwise the lease expires, and releases the mutex
	}
	return err
}

func (s *etcdStore) update(ctx context.Context, mutex *concurrency.Mutex, key string, value int64) error {
	values, err := s.list(ctx, key)
	if err != nil {
		return err
	}
	text, _ := json.Marshal(append(values, value)) // numbers cannot fail
	txn := s.client.Txn(ctx)
	if *bug != "no-fencing" {
		txn = txn.If(mutex.IsOwner())
	}
	res, err := txn.Then(clientv3.OpPut("data/"+key, string(text))).Commit()
	if err == nil && !res.Succeeded {
		return errLocked
	}
	return err
}

func (s *etcdStore) list(ctx context.Context, key string) (values []int64, err error) {
	res, err := s.client.Get(ctx, "data/"+key)
	if err != nil || len(res.Kvs) == 0 {
		return nil, err
	}
	err = json.Unmarshal(res.Kvs[0].Value, &values)
	return values, err
}
