package gateway_test

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// document holds the parts of an OpenAPI document that the tests check.
type document struct {
	Paths map[string]map[string]struct {
		OperationID string
		Parameters  []struct {
			Name, In string
			Ref      string `json:"$ref"`
		}
		RequestBody struct {
			Content map[string]struct{ Example any }
		}
		Responses map[string]any
		Security  []any
	}
	Components struct {
		Schemas         map[string]any
		SecuritySchemes map[string]any
	}
	Security []any
}

func documentOf(t *testing.T, s *running) (out document) {
	t.Helper()
	a := s.do(http.MethodGet, "/openapi.json", "")
	if err := json.Unmarshal([]byte(a.Body), &out); err != nil || a.Code != http.StatusOK {
		t.Fatal(a.Code, err)
	}
	return out
}

// The edge's own endpoints are merged with the services' documents. test/openapiclient validates
// the result against the specification.
func TestOpenAPIOfTheEdge(t *testing.T) {
	service := (&fake{}).service(t)
	s := startServices(t, edge.Config{}, service)
	doc := documentOf(t, s)
	if doc.Paths["/v1/players/{player.id}"] != nil {
		t.Error("two paths that are the same")
	}
	patch := doc.Paths["/v1/players/{id}"]["patch"]
	var names []string
	for _, p := range patch.Parameters {
		names = append(names, p.In+p.Name+strings.TrimPrefix(p.Ref, "#/components/parameters/"))
	}
	for _, want := range []string{"pathid", "If-Match", "If-None-Match", "Idempotency-Key", "Traceparent"} {
		if !slices.Contains(names, want) {
			t.Errorf("PATCH lacks %s: %v", want, names)
		}
	}
	for _, want := range []string{"200", "400", "404", "409", "412", "413", "429", "503", "504", "default"} {
		if patch.Responses[want] == nil {
			t.Errorf("PATCH lacks %s", want)
		}
	}
	for code := range patch.Responses { // a generated client would merge the types of all successes
		if strings.HasPrefix(code, "2") && code != "200" {
			t.Errorf("PATCH has a second success, %s", code)
		}
	}
	if get := doc.Paths["/v1/players/{id}"]["get"]; get.Responses["304"] == nil {
		t.Errorf("GET has %v", get.Responses)
	}
	if got := doc.Paths["/v1/players"]["post"].RequestBody.Content["application/json"].Example; got.(map[string]any)["username"] !=
		"brock01" {
		t.Errorf("example %v", got)
	}
	for _, path := range []string{edge.SocketPath, "/healthz", "/readyz"} {
		if doc.Paths[path] == nil {
			t.Errorf("%s is not described", path)
		}
	}
	if len(doc.Security) != 0 {
		t.Error("nobody authenticates")
	}

	secured := documentOf(t,
		startServices(t, edge.Config{Authenticator: nobody{}, WebSocket: edge.WebSocketConfig{Disabled: true}}, service))
	if len(secured.Security) != 2 || secured.Components.SecuritySchemes["bearer"] == nil ||
		secured.Components.SecuritySchemes["key"] == nil ||
		secured.Paths["/v1/players/{id}"]["get"].Responses["401"] == nil || secured.Paths["/healthz"]["get"].Security == nil {
		t.Error("security is not described")
	}
	if secured.Paths[edge.SocketPath] != nil {
		t.Error("WebSockets are described although they are disabled")
	}
}

// nobody is an Authenticator that rejects every caller.
type nobody struct{}

func (nobody) Authenticate(context.Context, auth.Credentials) (auth.Principal, error) {
	return auth.Principal{}, http.ErrNoCookie
}
func (nobody) Now() time.Time { return time.Now() }

// Conflicting documents are detected at startup.
func TestOpenAPIConflictsAreRejected(t *testing.T) {
	good := (&fake{}).service(t)
	for name, c := range map[string]struct {
		document string
		accepted bool
	}{
		"a path twice":              {`{"paths":{"/v1/players/{name}":{"patch":{}}}}`, false},
		"a schema twice":            {`{"components":{"schemas":{"rpg.v1.Player":{}}}}`, false},
		"an older one of the edge":  {`{"components":{"schemas":{"google.rpc.Status":{}},"responses":{"NotFound":{}}}}`, true},
		"something else beside it":  {`{"paths":{"/other/{id}":{}}}`, true},
		"an object that is no JSON": {`{"paths"`, false},
	} {
		other := dispatch.Service{Register: func(grpc.ServiceRegistrar) {}, OpenAPI: []byte(c.document)}
		server, err := newServer(edge.Config{}, good, other)
		if (err == nil) != c.accepted {
			t.Errorf("%s: %v", name, err)
		}
		if err == nil {
			server.Close()
		}
	}
}

// Registering a service twice is an error; gRPC would exit the process.
func TestDuplicateServiceIsRejected(t *testing.T) {
	service := (&fake{}).service(t)
	service.OpenAPI = nil
	if _, err := newServer(edge.Config{}, service, service); err == nil || !strings.Contains(err.Error(), "registered twice") {
		t.Error(err)
	}
}

// The document lists the error reasons that the edge returns.
func TestOpenAPIReasons(t *testing.T) {
	for _, reason := range []string{errreason.Domain, errreason.Role, errreason.Precondition, errreason.TooLarge, errreason.Overloaded} {
		if !strings.Contains(string(edgev1.OpenAPI), `"`+reason+`"`) {
			t.Errorf("%s is not in it", reason)
		}
	}
}
