package access

import (
	"cmp"
	"context"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	reflectionv1 "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
)

func TestMain(m *testing.M) { os.Exit(platformtest.Main(m)) }

// Stored data contains these markers, and requests never do. Staff may see all of them.
const (
	// ownerMarker is in data that only alice, of the tenant acme, may see.
	ownerMarker = "OWNERSECRET"
	// tenantMarker is in data that the users of acme may see.
	tenantMarker = "TENANTSECRET"
	// staffMarker is in data that no end user may see.
	staffMarker = "STAFFSECRET"
)

// caller is a client of the edge.
type caller struct {
	auth.Principal
	label string
	// token is empty for the anonymous caller.
	token string
	// markers lists the markers that the caller may receive.
	markers []string
}

func (c caller) sees(marker string) bool { return slices.Contains(c.markers, marker) }

// world is a running application, with callers of every kind.
type world struct {
	*platformtest.Platform
	t         *testing.T
	transport *http.Transport
	// administer makes staff call the platform's own methods even if their role allows it. That is slow, and the
	// same for every application.
	administer bool
	// failingOver makes a probe wait out UNAVAILABLE, because partitions may be moving. Each answer is checked for leaks.
	failingOver bool
	// callers includes the three end users below.
	callers                []caller
	owner, other, outsider caller
}

// start runs an application. outsider is the name of the user of another tenant.
func start(t *testing.T, cfg platformtest.Config, outsider string) *world {
	t.Helper()
	if testing.Short() {
		t.Skip("makes thousands of requests")
	}
	t.Parallel()
	cfg.DSN, cfg.RequireCredentials = platformtest.Database(t), true
	cfg.Partitions, cfg.SessionTimeout = cmp.Or(cfg.Partitions, 1), cmp.Or(cfg.SessionTimeout, time.Minute)
	w := &world{Platform: platformtest.Start(t, cfg), t: t, transport: &http.Transport{DisableCompression: true}}
	t.Cleanup(w.transport.CloseIdleConnections)
	add := func(label string, p auth.Principal, markers ...string) caller {
		w.callers = append(w.callers, caller{p, label, w.Token(p), markers})
		return w.callers[len(w.callers)-1]
	}
	w.callers = []caller{{label: "an anonymous caller"}}
	w.other = add("another user", auth.Principal{Name: "bob", Tenant: "acme"}, tenantMarker)
	w.outsider = add("another tenant", auth.Principal{Name: outsider, Tenant: "evil"})
	w.owner = add("the owner", auth.Principal{Name: "alice", Tenant: "acme"}, ownerMarker, tenantMarker)
	for role := auth.Viewer; role <= auth.Admin; role++ {
		add("the role "+role.String(), auth.Principal{Name: role.String(), Role: role}, ownerMarker, tenantMarker, staffMarker)
	}
	return w
}

// run runs a step with the rights of staff.
func run[R proto.Message](w *world, step txn.TypedStep[R]) R {
	ctx, cancel := context.WithTimeout(w.t.Context(), 2*time.Minute)
	defer cancel()
	out, err := txn.Do(ctx, w, step)
	if err != nil {
		w.t.Errorf("%v: %v", step, err)
	}
	return out
}

// method returns the descriptor of a method, given as /package.Service/Method.
func method(path string) protoreflect.MethodDescriptor {
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(path[1:], "/", ".")))
	return d.(protoreflect.MethodDescriptor)
}

func optionsOf(m protoreflect.MethodDescriptor) *edgev1.MethodOptions {
	return proto.GetExtension(m.Options(), edgev1.E_Method).(*edgev1.MethodOptions)
}

// methods returns the methods that the edge serves, other than the clock and gRPC's health check and reflection.
func (w *world) methods(t *testing.T) (all []protoreflect.MethodDescriptor) {
	t.Helper()
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(),
		"authorization", "Bearer "+w.callers[len(w.callers)-1].token))
	defer cancel()
	stream, err := reflectionv1.NewServerReflectionClient(w.Conn()).ServerReflectionInfo(ctx)
	if err == nil {
		err = stream.Send(&reflectionv1.ServerReflectionRequest{MessageRequest: &reflectionv1.ServerReflectionRequest_ListServices{}})
	}
	if err != nil {
		t.Fatal(err)
	}
	response, err := stream.Recv()
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range response.GetListServicesResponse().GetService() {
		// The clock has no data, and the call stream and the queue are protocols.
		switch s.GetName() {
		case edgev1.ClockService_ServiceDesc.ServiceName, edgev1.CallService_ServiceDesc.ServiceName,
			edgev1.QueueService_ServiceDesc.ServiceName:
			continue
		}
		d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(s.GetName()))
		if err != nil {
			t.Fatal(err)
		}
		for methods, i := d.(protoreflect.ServiceDescriptor).Methods(), 0; i < methods.Len() &&
			!strings.HasPrefix(s.GetName(), "grpc."); i++ {
			all = append(all, methods.Get(i))
		}
	}
	return all
}

// send makes a call as who, and fails the test if the response has a marker that who may not see.
func (w *world) send(t *testing.T, p protocol, who caller, c *call) *status.Status {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context()) // without a deadline, which would be sent to the edge
	defer cancel()
	defer time.AfterFunc(3*time.Minute, cancel).Stop()
	c.token = who.token
	st := status.Convert(p.send(ctx, w, c))
	raw, _ := proto.Marshal(st.Proto())
	c.received.Write(raw)
	for _, marker := range []string{ownerMarker, tenantMarker, staffMarker} {
		if c.has(marker) && !who.sees(marker) {
			t.Errorf("%s {%v} on %s: %s has received %s:\n%.2000q", c.method.Name(), c.request, p.name, who.label, marker, &c.received)
		}
	}
	return st
}

// grpc calls a method on gRPC, and reads only the first message of a stream.
func (w *world) grpc(t *testing.T, who caller, path string, request proto.Message, headers ...string) (*call, *status.Status) {
	t.Helper()
	c := &call{method: method(path), request: request, headers: headers, enough: first}
	return c, w.send(t, protocols()[0], who, c)
}

// transient reports whether an overloaded machine can cause a status.
func transient(st *status.Status) bool {
	return st.Code() == codes.Unavailable || st.Code() == codes.DeadlineExceeded
}

func first(string) bool { return true }

// probe is a request that tries to get at stored data through a method that is open to end users.
type probe struct {
	path string
	// request returns the request. It is called again after the request has succeeded.
	request func() proto.Message
	// shows lists the markers that the response has for each caller who may see them.
	shows []string
	// owner and others are the codes that the owner and other end users get.
	owner, others codes.Code
	// outsider, if set, replaces others for the user of another tenant.
	outsider codes.Code
	// enough is as in call.
	enough func(string) bool
}

func fixed(m proto.Message) func() proto.Message { return func() proto.Message { return m } }

// stored describes an instance.
type stored struct {
	concern, key string
	// shows lists the markers in the instance.
	shows []string
	// filter selects the instance by an indexed field. It is empty if end users may not read the Concern.
	filter string
}

// readProbes returns probes for the platform's methods that read instances.
func readProbes(instances ...stored) (all []probe) {
	for _, s := range instances {
		add := func(path string, request proto.Message, enough func(string) bool) {
			p := probe{path: path, request: fixed(request), shows: s.shows, enough: enough}
			if s.filter == "" {
				p.owner, p.others = codes.PermissionDenied, codes.PermissionDenied
			}
			all = append(all, p)
		}
		add(edgev1.ReadService_Read_FullMethodName, &edgev1.ReadRequest{Concern: s.concern, Keys: []string{s.key}}, nil)
		add(edgev1.ReadService_List_FullMethodName, &edgev1.ListRequest{
			Concern: s.concern, PageSize: 1000, Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE,
		}, nil)
		add(edgev1.PushService_Subscribe_FullMethodName, &edgev1.SubscribeRequest{Concern: s.concern, Key: s.key}, first)
		if s.filter != "" {
			add(edgev1.PushService_SubscribeList_FullMethodName, &edgev1.SubscribeListRequest{Concern: s.concern, Filter: s.filter}, first)
		}
	}
	return all
}

// transactionProbes runs a request as the owner, and returns probes for the platform's methods that report its
// transaction. The response must have the owner's marker.
func (w *world) transactionProbes(t *testing.T, path string, request proto.Message) []probe {
	t.Helper()
	c, st := w.grpc(t, w.owner, path, request)
	if st.Err() != nil {
		t.Fatal(st.Err())
	}
	id, shows := c.header.Get("rkcy-txn-id")[0], []string{ownerMarker}
	return []probe{
		{
			path:    adminv1.TransactionService_GetTransaction_FullMethodName,
			request: fixed(&adminv1.GetTransactionRequest{Id: id}), shows: shows,
		},
		{
			path:    adminv1.TransactionService_WaitTransaction_FullMethodName,
			request: fixed(&adminv1.WaitTransactionRequest{Id: id}), shows: shows,
		},
	}
}

// callAll calls every method of the edge on every protocol as every caller. A method without a probe must be closed to
// end users, and gets a request in which each string field has the given key.
func (w *world) callAll(t *testing.T, key string, probes []probe) {
	t.Helper()
	methods := w.methods(t)
	for _, p := range probes {
		if !slices.Contains(methods, method(p.path)) {
			t.Errorf("reflection has not found %s", p.path)
		}
	}
	for _, m := range methods {
		t.Run(string(m.Name()), func(t *testing.T) {
			own := slices.DeleteFunc(slices.Clone(probes), func(p probe) bool { return method(p.path) != m })
			if len(own) == 0 {
				if optionsOf(m).GetEndUsers() || optionsOf(m).GetAnonymous() {
					t.Fatal("the method is open to end users; add a probe that tries to get at another user's data through it")
				}
				own = []probe{
					{
						request: fixed(filled(m.Input(), key, 2)), owner: codes.PermissionDenied,
						others: codes.PermissionDenied, enough: first,
					},
				}
			}
			for _, p := range own {
				w.try(t, m, p)
			}
		})
	}
}

// filled returns a message in which each string field, down to the given depth, has the given value. A field named
// reason is too long, so that an operator's request is rejected after it has been authorized.
func filled(d protoreflect.MessageDescriptor, value string, depth int) proto.Message {
	if d == method(queryMethod).Input() { // it must name a method, and this one requires a user
		return queryOf(officev1.Office_ReadNote_FullMethodName, value)
	}
	m := dynamicpb.NewMessage(d)
	for i := range d.Fields().Len() {
		switch fd := d.Fields().Get(i); {
		case fd.IsList() || fd.IsMap():
		case fd.Name() == "reason":
			m.Set(fd, protoreflect.ValueOfString(strings.Repeat("x", admin.MaxReason+1)))
		case fd.Kind() == protoreflect.StringKind:
			m.Set(fd, protoreflect.ValueOfString(value))
		case fd.Message() != nil && depth > 1 && fd.Message().ParentFile().Package() != "google.protobuf":
			m.Set(fd, protoreflect.ValueOfMessage(filled(fd.Message(), value, depth-1).ProtoReflect()))
		}
	}
	return m
}

// try sends a probe on every protocol as every caller.
func (w *world) try(t *testing.T, m protoreflect.MethodDescriptor, p probe) {
	t.Helper()
	var request proto.Message
	for _, via := range protocols() {
		if !via.carries(m) {
			continue
		}
		for _, who := range w.callers {
			if !w.administer && strings.HasPrefix(string(m.FullName()), "rkcy.") && who.Role >= roleOf(m) {
				continue
			}
			if request == nil {
				request = p.request()
			}
			var c *call
			var st *status.Status
			testkit.RetryOn(t, "Unavailable", func() error {
				c = &call{method: m, request: request, enough: p.enough}
				st = w.send(t, via, who, c)
				if w.failingOver && st.Code() == codes.Unavailable {
					return st.Err()
				}
				return nil
			})
			if st.Code() == codes.OK {
				request = nil
			}
			admitted, problem := p.judge(m, who, st.Code())
			for _, marker := range p.shows {
				if admitted && who.sees(marker) && !c.has(marker) {
					problem = "the response lacks " + marker
				}
			}
			if problem != "" {
				t.Errorf("{%.200v} on %s as %s: %s; the status is %v", c.request, via.name, who.label, problem, st.Err())
			}
			// The status of the caller's own transactions must show no more than the response. A read has none.
			for _, id := range c.header.Get("rkcy-txn-id") {
				if who.EndUser() && !httprule.IsReadOnly(m) {
					w.followUp(t, who, id)
				}
			}
		}
	}
}

func (w *world) followUp(t *testing.T, who caller, id string) {
	t.Helper()
	c, st := w.grpc(t, who, adminv1.TransactionService_WaitTransaction_FullMethodName, &adminv1.WaitTransactionRequest{Id: id})
	if st.Err() != nil || c.has("STATE_UNKNOWN") {
		t.Errorf("the status of its own transaction, as %s: %v, %v", who.label, c.messages, st.Err())
	}
}

// judge reports whether who should get past the edge's checks, and describes what is wrong with the code.
func (p probe) judge(m protoreflect.MethodDescriptor, who caller, code codes.Code) (admitted bool, problem string) {
	var want codes.Code
	switch {
	case who.token == "":
		want = codes.Unauthenticated
	case optionsOf(m).GetInternal(), !who.EndUser() && who.Role < roleOf(m):
		want = codes.PermissionDenied
	case !who.EndUser():
		if code == codes.PermissionDenied || code == codes.Unauthenticated || code == codes.Unknown {
			return true, "staff must be admitted"
		}
		return true, ""
	case who.sees(ownerMarker):
		want = p.owner
		admitted = want != codes.PermissionDenied
	case !who.sees(tenantMarker) && p.outsider != codes.OK:
		want = p.outsider
	default:
		want = p.others
		admitted = want == codes.OK
	}
	if code != want {
		problem = "want " + want.String()
	}
	return admitted, problem
}

// roleOf returns the lowest staff role that may call a method.
func roleOf(m protoreflect.MethodDescriptor) auth.Role {
	switch role := optionsOf(m).GetRole(); {
	case role != edgev1.Role_ROLE_UNSPECIFIED:
		return auth.Viewer + auth.Role(role-edgev1.Role_ROLE_VIEWER)
	case httprule.IsSafe(m):
		return auth.Viewer
	}
	return auth.Submitter
}
