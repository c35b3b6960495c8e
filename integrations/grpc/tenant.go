package tenuregrpc

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A TenantFunc returns the tenant of a call, or the error for the client. request
// returns the call's first message, and waits for it on a stream. For a forwarded
// call the function runs on both replicas, and must return the same name.
type TenantFunc func(ctx context.Context, request func() (proto.Message, error)) (string, error)

// Metadata reads the tenant from a metadata key, which must have exactly one value.
func Metadata(key string) TenantFunc {
	return func(ctx context.Context, _ func() (proto.Message, error)) (string, error) {
		values := metadata.ValueFromIncomingContext(ctx, key)
		if len(values) != 1 || values[0] == "" {
			return "", status.Errorf(codes.InvalidArgument, "metadata %q must name exactly one tenant, got %.64q", key, values)
		}
		return values[0], nil
	}
}

// Field reads the tenant from a string field of the request, named as in the .proto
// file. The first message of a stream selects the tenant for the whole stream.
func Field(name string) TenantFunc {
	return func(_ context.Context, request func() (proto.Message, error)) (string, error) {
		message, err := request()
		if err != nil {
			return "", err
		}
		m := message.ProtoReflect()
		field := m.Descriptor().Fields().ByName(protoreflect.Name(name))
		if field == nil || field.Kind() != protoreflect.StringKind || field.IsList() {
			return "", status.Errorf(codes.Internal, "cannot find the tenant: %s has no string field %q", m.Descriptor().FullName(), name)
		}
		if tenant := m.Get(field).String(); tenant != "" {
			return tenant, nil
		}
		return "", status.Errorf(codes.InvalidArgument, "field %q must name a tenant", name)
	}
}
