package gateway_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

// tasks is a service for clients that exist already.
const tasks = `
syntax = "proto3";
package tasks.edge.v1;
import "google/api/annotations.proto";
import "google/protobuf/field_mask.proto";
import "google/protobuf/wrappers.proto";
import "rkcy/edge/v1/options.proto";
option (rkcy.edge.v1.file).ignore_unknown = true;
enum State { OPEN = 0; DONE = 1; }
message Task {
  string due_time = 1;
  string line_1 = 2 [json_name = "first-line"];
  State state = 3;
  map<string, Task> parts = 4;
}
message Request {
  string slug = 1;
  Task task = 2;
  google.protobuf.FieldMask update_mask = 3;
}
service Tasks {
  rpc List(Request) returns (google.protobuf.StringValue) { option (google.api.http) = {get: "/tasks"}; }
  rpc Add(Request) returns (google.protobuf.StringValue) { option (google.api.http) = {post: "/tasks", body: "*"}; }
  rpc Clear(Request) returns (google.protobuf.StringValue) { option (google.api.http) = {delete: "/tasks"}; }
  rpc Read(Request) returns (google.protobuf.StringValue) { option (google.api.http) = {get: "/tasks/{slug}"}; }
  rpc Delete(Request) returns (google.protobuf.StringValue) { option (google.api.http) = {delete: "/tasks/{slug}"}; }
  rpc Parts(Request) returns (google.protobuf.StringValue) { option (google.api.http) = {get: "/tasks/{slug}/parts"}; }
}
`

var registerTasks = sync.OnceValue(func() error { return registerProto("tasks/edge/v1/tasks.proto", tasks) })

// tasksService returns a service whose methods respond with their name, and the slug and the mask of their request.
func tasksService(t *testing.T) dispatch.Service {
	t.Helper()
	if err := registerTasks(); err != nil {
		t.Fatal(err)
	}
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName("tasks.edge.v1.Request")
	request := d.(protoreflect.MessageDescriptor)
	desc := &grpc.ServiceDesc{ServiceName: "tasks.edge.v1.Tasks", HandlerType: (*any)(nil)}
	for _, name := range []string{"List", "Add", "Clear", "Read", "Delete", "Parts"} {
		handler := func(_ any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
			in := dynamicpb.NewMessage(request)
			if err := decode(in); err != nil {
				return nil, err
			}
			text := name + "(" + in.Get(request.Fields().ByName("slug")).String() + ")"
			mask := in.Get(request.Fields().ByName("update_mask")).Message()
			paths := mask.Get(mask.Descriptor().Fields().ByName("paths")).List()
			for i := range paths.Len() {
				text += " " + paths.Get(i).String()
			}
			return wrapperspb.String(text), nil
		}
		desc.Methods = append(desc.Methods, grpc.MethodDesc{MethodName: name, Handler: handler})
	}
	return dispatch.Service{Register: func(r grpc.ServiceRegistrar) { r.RegisterService(desc, t) }}
}

func TestInputOfExistingClients(t *testing.T) {
	s := startServices(t, edge.Config{}, tasksService(t))
	for _, c := range []struct{ verb, path, body, want string }{
		{"GET", "/tasks/", "", `200 "List()"`},
		{"POST", "/tasks/", "{}", `200 "Add()"`},
		{"GET", "/tasks/a/", "", `200 "Read(a)"`},
		{"GET", "/tasks/a%2F", "", `200 "Read(a/)"`},
		{"GET", "/tasks/a%2Fb/", "", `200 "Read(a/b)"`},
		{"GET", "/tasks//parts", "", "404"},
		{"DELETE", "/tasks/", "", "404"}, // the client may have meant one task

		{"POST", "/tasks", `{"update_mask": "due_time"}`, `200 "Add() due_time"`},
		{"POST", "/tasks", `{"updateMask": "dueTime,line_1"}`, `200 "Add() due_time line_1"`},
		{"POST", "/tasks", `{"update_mask": "first-line"}`, `200 "Add() line_1"`},
		{"POST", "/tasks", `{"update_mask": "*"}`, `200 "Add() *"`},
		{"POST", "/tasks.edge.v1.Tasks/Add", `{"update_mask": "due_time"}`, `200 "Add() due_time"`},

		{"GET", "/tasks?_=123&slug=a&task.colour=red", "", `200 "List(a)"`},
		{"POST", "/tasks?_=123", `{"x": [{}], "slug": "a", "task": {"x": 1, "state": "DONE"}}`, `200 "Add(a) state"`},
		{"POST", "/tasks", `{"task": {"parts": {"x": {"x": null}}}}`, `200 "Add() parts"`},
		{"POST", "/tasks.edge.v1.Tasks/Add", `{"x": 1}`, `200 "Add()"`},
		// To ignore these would lose what the client has meant.
		{"POST", "/tasks?slug=a", "{}", "400"},
		{"POST", "/tasks", `{"x": 1, "task": {"state": "DONNE"}}`, "400"},
		{"POST", "/tasks", `{"x": 1, "slug": "a", "slug": "b"}`, "400"},
	} {
		a := s.do(c.verb, c.path, c.body, "Content-Type", "application/json")
		if got := fmt.Sprint(a.Code, " ", a.Body); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s %s %s: got %s, want %s", c.verb, c.path, c.body, got, c.want)
		}
	}
}
