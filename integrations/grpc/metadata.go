package tenuregrpc

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// Metadata keys of the hop. The owner reads them only on a connection from a replica.
const (
	keyPrefix   = "tenure-fleet-"
	keyTenant   = keyPrefix + "tenant-bin"
	keyPeer     = keyPrefix + "peer-bin"
	keyOriginal = keyPrefix + "original-bin" // KEY=VALUE, for metadata that gRPC would replace or refuse
	keyDeclined = keyPrefix + "declined"     // header and trailer: route the call again
)

// hopKeys are the keys that gRPC sets itself on each connection.
var hopKeys = []string{":authority", "content-type", "user-agent", "grpc-accept-encoding"}

func dropOwnKeys(md metadata.MD) {
	maps.DeleteFunc(md, func(key string, _ []string) bool { return strings.HasPrefix(key, keyPrefix) })
}

// outgoing returns the metadata for forwarding the call.
func (c *call) outgoing() metadata.MD {
	md, ok := metadata.FromIncomingContext(c.ctx)
	if !ok {
		md = metadata.MD{}
	}
	dropOwnKeys(md)
	for key, values := range takeUnsendable(md, hopKeys...) {
		for _, value := range values {
			md.Append(keyOriginal, key+"="+value)
		}
	}
	md.Set(keyTenant, c.tenant)
	if p, ok := peer.FromContext(c.ctx); ok && p.Addr != nil {
		md.Set(keyPeer, p.Addr.String())
	}
	return md
}

// takeUnsendable removes the metadata that fails gRPC's validation from md, and returns it.
// It also takes the given keys.
func takeUnsendable(md metadata.MD, keys ...string) metadata.MD {
	taken := metadata.MD{}
	for key, values := range md {
		if slices.Contains(keys, key) || !isSendable(key, values) {
			taken[key] = values
			delete(md, key)
		}
	}
	return taken
}

// isSendable applies the rule of gRPC's client and of ServerStream.SendHeader. A receiver accepts any HTTP header.
func isSendable(key string, values []string) bool {
	if key == "" || strings.Trim(key, "abcdefghijklmnopqrstuvwxyz0123456789-_.") != "" {
		return false
	}
	return strings.HasSuffix(key, "-bin") || !slices.ContainsFunc(values, hasUnprintable)
}

func hasUnprintable(value string) bool {
	return strings.ContainsFunc(value, func(r rune) bool { return r < ' ' || r > '~' })
}

// restore gives a forwarded call the client's metadata and address. It removes
// AuthInfo, which describes the sending replica and not the client.
func restore(ctx context.Context) context.Context {
	md, _ := metadata.FromIncomingContext(ctx)
	for _, key := range hopKeys {
		delete(md, key)
	}
	originals := metadata.MD{}
	for _, pair := range md[keyOriginal] {
		key, value, _ := strings.Cut(pair, "=")
		originals.Append(key, value)
	}
	maps.Copy(md, originals) // An interceptor before the router may have set a key on both replicas.
	dropOwnKeys(md)
	sender, _ := peer.FromContext(ctx)
	client := &peer.Peer{Addr: sender.Addr, LocalAddr: sender.LocalAddr}
	if addr, err := netip.ParseAddrPort(lastValue(ctx, keyPeer)); err == nil {
		client.Addr = net.TCPAddrFromAddrPort(addr)
	}
	return peer.NewContext(metadata.NewIncomingContext(ctx, md), client)
}

func lastValue(ctx context.Context, key string) string {
	if values := metadata.ValueFromIncomingContext(ctx, key); len(values) > 0 {
		return values[len(values)-1]
	}
	return ""
}

// relayed removes what the server adds itself from the owner's header or trailer.
func relayed(md metadata.MD) metadata.MD {
	delete(md, "content-type")
	delete(md, "grpc-status-details-bin")
	return md
}
