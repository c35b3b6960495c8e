package replica

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/cluster"
	"github.com/asynkron/protoactor-go/cluster/clusterproviders/etcd"
	"github.com/asynkron/protoactor-go/cluster/identitylookup/disthash"
	"github.com/asynkron/protoactor-go/remote"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// protoActor serves each tenant as a virtual actor, with Proto.Actor's default settings.
// etcd provides only the membership: an activation is not stored.
func (s *service) protoActor() (http.Handler, error) {
	provider, err := etcd.NewWithConfig("/protoactor", clientv3.Config{Endpoints: s.Servers, DialTimeout: 5 * time.Second, Logger: zap.NewNop()})
	if err != nil {
		return nil, err
	}
	system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
	kind := cluster.NewKind("tenant", actor.PropsFromProducer(func() actor.Actor { return &grain{s, s.activate()} }))
	member := cluster.New(system, cluster.Configure(s.Fleet, provider, disthash.New(), remote.Configure("127.0.0.1", 0), cluster.WithKinds(kind)))
	member.StartMember()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reply, err := member.Request(r.PathValue("tenant"), kind.Kind, wrapperspb.Bool(read(r)))
		activation, ok := reply.(*wrapperspb.StringValue)
		if err != nil || !ok {
			http.Error(w, fmt.Sprint("no reply: ", err), http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, activation.Value)
	}), nil
}

type grain struct {
	service    *service
	activation string
}

func (g *grain) Receive(ctx actor.Context) {
	switch message := ctx.Message().(type) {
	case *wrapperspb.BoolValue:
		g.service.work(message.Value)
		ctx.Respond(wrapperspb.String(g.activation))
	case *actor.Stopped:
		g.service.closed.Add(1)
	}
}
