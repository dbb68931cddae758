package codegen_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/pluginpb"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// OpenAPI post-processes valid documents, and rejects invalid ones at generation time. The
// checked-in documents are validated against the OpenAPI specification separately, in
// test/openapiclient.
func TestOpenAPI(t *testing.T) {
	const source = `syntax = "proto3"; package p; option go_package = "example.com/p"; import "rkcy/edge/v1/options.proto";
		service S { rpc Make(Thing) returns (Thing) { option (rkcy.edge.v1.method) = {anonymous: true, request_example: 'EXAMPLE'}; } }
		message Thing { string first_name = 1; Thing inner_thing = 2; }`
	operation := func(id string) string {
		return `{"operationId":"` + id +
			`","requestBody":{"content":{"application/json":{"schema":{"properties":{"first_name":{"type":"string"}}}}}},` +
			`"responses":{"200":{}}}`
	}
	for _, c := range []struct{ name, example, paths, want string }{
		{"good", `{"first_name":"x"}`, `"/a/{inner.id}":{"patch":` + operation("S_Make") + `},"/a/{id}":{"post":` +
			operation("S_Make_1") + `}`, ""},
		{"an example that is no JSON", `{"first_name"`, `"/a":{"post":` + operation("S_Make") + `}`, "POST /a: invalid example"},
		{"an operation twice", "", `"/a/{inner.id}":{"post":` + operation("S_Make") + `},"/a/{name}":{"post":` +
			operation("S_Make_1") + `}`, "is also described as"},
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "a.proto"), []byte(strings.ReplaceAll(source, "EXAMPLE", c.example)), 0o600); err != nil {
			t.Fatal(err)
		}
		request, err := compile.Compile(t.Context(), []string{dir}, "a.proto")
		if err != nil {
			t.Fatal(err)
		}
		files, err := codegen.OpenAPI(func(context.Context, *pluginpb.CodeGeneratorRequest) ([]compile.File, error) {
			return []compile.File{{Name: "a.openapi.json", Content: `{"openapi":"3.1.0","paths":{` + c.paths + `},"components":{"schemas":{
				"p.Thing":{"properties":{"first_name":{"type":"string"},"inner_thing":{"$ref":"#/components/schemas/p.Thing"}}}}}}`}}, nil
		})(t.Context(), request)
		if c.want != "" {
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: %v", c.name, err)
			}
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		var doc struct {
			Paths map[string]map[string]struct {
				RequestBody struct {
					Content map[string]struct {
						Schema  struct{ Properties map[string]any }
						Example map[string]any
					}
				}
				Responses map[string]any
				Security  []map[string]any
			}
			Components struct {
				Schemas         map[string]struct{ Properties map[string]any }
				SecuritySchemes map[string]any
			}
		}
		if err := json.Unmarshal([]byte(files[0].Content), &doc); err != nil {
			t.Fatal(err)
		}
		made := doc.Paths["/a/{id}"]["patch"]
		if body := made.RequestBody.Content["application/json"]; body.Example["first_name"] != "x" ||
			body.Schema.Properties["first_name"] == nil ||
			made.Responses["412"] == nil || doc.Paths["/a/{id}"]["post"].Responses["202"] != nil ||
			doc.Components.Schemas["p.Thing"].Properties["inner_thing"].(map[string]any)["anyOf"] == nil {
			t.Errorf("%s: %s", c.name, files[0].Content)
		}
		if schemes := doc.Components.SecuritySchemes; len(made.Security) != 3 || schemes["bearer"] == nil || schemes["key"] == nil {
			t.Errorf("%s: the operation refers to %v, and the document defines %v", c.name, made.Security, schemes)
		}
	}
}
