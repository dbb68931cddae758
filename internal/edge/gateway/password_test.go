package gateway_test

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

const profiles = `
syntax = "proto3";
package lab.profiles.v1;
import "google/api/annotations.proto";
import "google/protobuf/empty.proto";
import "rkcy/edge/v1/options.proto";
message Profile {
  string password = 1;
  bool slow = 2;
}
service Profiles {
  rpc Edit(Profile) returns (google.protobuf.Empty) {
    option (google.api.http) = {post: "/v1/edit", body: "*"};
    option (rkcy.edge.v1.method).end_users = true;
  }
}
`

var registerProfiles = sync.OnceValue(func() error { return registerProto("lab/profiles/v1/profiles.proto", profiles) })

func TestOptionalPasswordIsChargedOnlyIfUsed(t *testing.T) {
	if err := registerProfiles(); err != nil {
		t.Fatal(err)
	}
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName("lab.profiles.v1.Profile")
	profile := d.(protoreflect.MessageDescriptor)
	edit := func(srv any, ctx context.Context, decode func(any) error, around grpc.UnaryServerInterceptor) (any, error) {
		in := dynamicpb.NewMessage(profile)
		if err := decode(in); err != nil {
			return nil, err
		}
		return around(ctx, in, &grpc.UnaryServerInfo{Server: srv}, func(context.Context, any) (any, error) {
			if in.Has(profile.Fields().ByName("slow")) { // it hashes the empty password
				time.Sleep(budget.PasswordPrice)
			}
			return &emptypb.Empty{}, nil
		})
	}
	issuer := devtoken.New()
	// The address can afford one password, and a user three.
	s := startServices(t, edge.Config{Authenticator: issuer, Callers: []*platformv1.CallerLimit{
		{Caller: new("anonymous:*"), BudgetMs: new(int32(2))}, {Caller: new("user:*"), BudgetMs: new(int32(10))},
	}}, serviceOf(&grpc.ServiceDesc{
		ServiceName: "lab.profiles.v1.Profiles", Methods: []grpc.MethodDesc{{MethodName: "Edit", Handler: edit}},
	}))
	// admitted makes 20 edits, and returns how many have succeeded.
	admitted := func(body string, user func(i int) string) (n int) {
		for i := range 20 {
			token, err := issuer.Token(auth.Principal{Name: user(i)})
			if err != nil {
				t.Fatal(err)
			}
			if s.do(http.MethodPost, "/v1/edit", body, "Authorization", "Bearer "+token).Code == http.StatusOK {
				n++
			}
		}
		return n
	}
	if n := admitted(`{}`, func(int) string { return "ann" }); n != 20 {
		t.Errorf("%d edits without a password have succeeded", n)
	}
	if n := admitted(`{"slow": true}`, func(int) string { return "mallory" }); n == 0 || n > 10 {
		t.Errorf("%d edits that hash an empty password have succeeded", n)
	}
	if n := admitted(`{"password": "secret"}`, func(i int) string { return fmt.Sprint("user", i) }); n == 0 || n > 10 {
		t.Errorf("%d edits with a password have succeeded", n)
	}
}
