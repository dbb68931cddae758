package codegen

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// object is a JSON object.
type object = map[string]any

// member returns the object nested in o at the given path, creating it if necessary.
func member(o object, names ...string) object {
	for _, name := range names {
		next, ok := o[name].(object)
		if !ok {
			next = object{}
			o[name] = next
		}
		o = next
	}
	return o
}

// media returns the application/json media type object of a request body or response, or nil if
// there is none.
func media(of any) object {
	o, _ := of.(object)
	content, _ := o["content"].(object)
	out, _ := content["application/json"].(object)
	return out
}

func ref(kind, name string) object { return object{"$ref": "#/components/" + kind + "/" + name} }

// OpenAPI returns a generator that runs protoc-gen-openapiv3 and post-processes its documents. It describes fields as the
// edge writes them, and adds the statuses, headers and examples to each operation.
func OpenAPI(program compile.Generator) compile.Generator {
	return func(ctx context.Context, request *pluginpb.CodeGeneratorRequest) ([]compile.File, error) {
		types, err := protodesc.NewFiles(&descriptorpb.FileDescriptorSet{File: request.GetProtoFile()})
		if err != nil {
			return nil, err
		}
		request = proto.CloneOf(request)
		for _, file := range request.GetProtoFile() {
			source, _ := types.FindFileByPath(file.GetName()) // types was built from these files
			compile.EachField(source.Messages(), file.GetMessageType(), asServed)
		}
		files, err := program(ctx, request)
		if err != nil {
			return nil, err
		}
		for i, f := range files {
			source, err := types.FindFileByPath(strings.TrimSuffix(f.Name, ".openapi.json") + ".proto")
			if err != nil {
				return nil, fmt.Errorf("%s: %w", f.Name, err)
			}
			files[i].Content, err = finishOpenAPI(f.Content, source, types)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", f.Name, err)
			}
		}
		return files, nil
	}
}

func finishOpenAPI(content string, source protoreflect.FileDescriptor, types *protoregistry.Files) (string, error) {
	doc, shared := object{}, object{}
	if err := json.Unmarshal([]byte(content), &doc); err != nil {
		return "", err
	}
	if err := json.Unmarshal(edgev1.OpenAPI, &shared); err != nil {
		return "", err
	}
	for _, kind := range []string{"parameters", "headers", "responses"} {
		member(doc, "components")[kind] = member(shared, "components", kind)
	}
	schemas := member(doc, "components", "schemas")
	schemas[statusSchema] = member(shared, "components", "schemas", statusSchema)
	for name, schema := range schemas {
		d, err := types.FindDescriptorByName(protoreflect.FullName(name))
		if md, ok := d.(protoreflect.MessageDescriptor); err == nil && ok {
			schema, _ := schema.(object)
			markNull(schema, md)
		}
	}
	for path, item := range member(doc, "paths") {
		item, _ := item.(object)
		for verb, o := range item {
			o, _ := o.(object)
			if err := finishOperation(doc, o, verb == "get", source); err != nil {
				return "", fmt.Errorf("%s %s: %w", strings.ToUpper(verb), path, err)
			}
			if o["security"] != nil { // the file must be valid by itself
				member(doc, "components")["securitySchemes"] = member(shared, "components", "securitySchemes")
			}
		}
	}
	if err := onePathEach(doc); err != nil {
		return "", err
	}
	out, err := json.MarshalIndent(struct { // a struct keeps the conventional key order
		OpenAPI    any `json:"openapi"`
		Info       any `json:"info"`
		Tags       any `json:"tags,omitempty"`
		Paths      any `json:"paths"`
		Components any `json:"components"`
	}{doc["openapi"], member(doc, "info"), doc["tags"], doc["paths"], doc["components"]}, "", "  ")
	return string(out) + "\n", err
}

const (
	statusSchema = "google.rpc.Status"
	exampleTxn   = "019aab31-7c52-7d8e-9f3a-2b6c4d8e0f12"
)

// asServed changes a field so that protobuf's standard JSON for it is what the edge writes. protoc-gen-openapiv3 then gets
// it right in every place: properties, required fields, oneofs and parameters.
func asServed(fd protoreflect.FieldDescriptor, field *descriptorpb.FieldDescriptorProto) {
	field.JsonName = proto.String(apijson.Name(fd))
	if codec.IsJSNumber(fd) { // the program describes a uint32 as an integer with the format int64, and no minimum
		field.Type = descriptorpb.FieldDescriptorProto_TYPE_UINT32.Enum()
		field.Options.Jstype = nil
	}
}

// markNull marks message-typed fields as nullable, because responses contain null for a message
// field that is not set.
func markNull(schema object, md protoreflect.MessageDescriptor) {
	properties, _ := schema["properties"].(object)
	for i := range md.Fields().Len() {
		fd := md.Fields().Get(i)
		p, ok := properties[apijson.Name(fd)].(object)
		if !ok || fd.Message() == nil || fd.IsList() || fd.IsMap() || fd.ContainingOneof() != nil {
			continue
		}
		one := object{"anyOf": []any{p, object{"type": "null"}}}
		if text, ok := p["description"]; ok {
			delete(p, "description")
			one["description"] = text
		}
		properties[apijson.Name(fd)] = one
	}
}

var (
	pathVariable = regexp.MustCompile(`\{[^}]*\}`)
	// binding matches the operation ID suffix of a method's additional HTTP bindings.
	binding = regexp.MustCompile(`_\d+$`)
)

// onePathEach merges paths that differ only in their variable names, because OpenAPI forbids such
// duplicates. It also shortens dotted variable names to their last component.
func onePathEach(doc object) error {
	paths, named := member(doc, "paths"), map[string]string{} // named maps a path with its variable names removed to the path chosen for it
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		item, _ := paths[path].(object)
		to := pathVariable.ReplaceAllStringFunc(path, func(v string) string {
			name := strings.Trim(v, "{}")
			return "{" + name[strings.LastIndexByte(name, '.')+1:] + "}"
		})
		bare := pathVariable.ReplaceAllString(path, "{}")
		if have, ok := named[bare]; ok {
			to = have
		}
		named[bare] = to
		if to == path {
			continue
		}
		delete(paths, path)
		old, now := pathVariable.FindAllString(path, -1), pathVariable.FindAllString(to, -1)
		for method, operation := range item {
			o, _ := operation.(object)
			parameters, _ := o["parameters"].([]any)
			for _, p := range parameters {
				if p, _ := p.(object); p["in"] == "path" {
					if i := slices.Index(old, fmt.Sprintf("{%v}", p["name"])); i >= 0 {
						p["name"] = strings.Trim(now[i], "{}")
					}
				}
			}
			into := member(paths, to)
			if _, twice := into[method]; twice {
				return fmt.Errorf("two routes collide in the OpenAPI document: %s %s is also described as %s, "+
					"which differs only in the names of its variables; change the path of one route", method, to, path)
			}
			into[method] = operation
		}
	}
	return nil
}

// failures maps HTTP status codes to the error responses that operations share.
var failures = map[string]string{
	"400": "BadRequest", "401": "Unauthenticated", "403": "Forbidden", "404": "NotFound", "409": "Conflict", "412": "PreconditionFailed",
	"413": "TooLarge", "429": "Overloaded", "503": "Unavailable", "504": "DeadlineExceeded",
}

// finishOperation adds the edge's headers, responses and examples to an operation. It omits the
// conditional-request and transaction headers for the platform's own services, whose operations do
// not address instances.
func finishOperation(doc, operation object, reads bool, source protoreflect.FileDescriptor) error {
	id, _ := operation["operationId"].(string)
	service, name, _ := strings.Cut(binding.ReplaceAllString(id, ""), "_")
	ofPlatform := strings.HasPrefix(source.Path(), "rkcy/")
	var options *edgev1.MethodOptions
	declared := &httprule.Response{Status: http.StatusOK}
	if s := source.Services().ByName(protoreflect.Name(service)); s != nil {
		if m := s.Methods().ByName(protoreflect.Name(name)); m != nil {
			own, _ := proto.GetExtension(m.Options(), edgev1.E_Method).(*edgev1.MethodOptions)
			if own.GetAnonymous() && !ofPlatform { // a built-in read depends on its Concern
				operation["security"] = []any{object{}, object{"bearer": []any{}}, object{"key": []any{}}} // credentials are optional
			}
			var err error
			if declared, err = httprule.ResponseOf(m); err != nil {
				return err
			}
			if !binding.MatchString(id) { // the examples fit only the first binding, because another may have another body
				options = own
			}
		}
	}
	responses := member(operation, "responses")
	for code, failure := range failures {
		needsWrite := code == "409" || code == "413" // a GET has no conflict, and no body
		if reads && needsWrite || ofPlatform && code == "412" {
			continue
		}
		responses[code] = ref("responses", failure)
	}
	responseHeaders, requestHeaders := []string{"Traceparent", "RateLimit", "RateLimit-Policy"}, []string{"Grpc-Timeout", "Traceparent"}
	if !ofPlatform {
		responseHeaders, requestHeaders = append(responseHeaders, "ETag", "Rkcy-Txn-Id"),
			append(requestHeaders, "If-Match", "If-None-Match")
		if reads {
			responses["304"] = object{
				"description": "The response matches an entity tag in If-None-Match.",
				"headers":     headerRefs("ETag", "Traceparent"),
			}
		} else {
			// Prefer and its status 202 are left out. Generators merge the bodies of all successes into one type, so every
			// caller would have to handle a response that it has not asked for.
			requestHeaders = append(requestHeaders, "Idempotency-Key")
		}
	}
	maps.Copy(member(responses, "200", "headers"), headerRefs(responseHeaders...))
	list, _ := operation["parameters"].([]any)
	slices.Sort(requestHeaders)
	for _, name := range requestHeaders {
		list = append(list, ref("parameters", name))
	}
	operation["parameters"] = list
	for _, e := range []struct {
		of   any
		text string
	}{{operation["requestBody"], options.GetRequestExample()}, {responses["200"], options.GetResponseExample()}} {
		if err := exemplify(doc, e.of, e.text); err != nil {
			return fmt.Errorf("invalid example %s: %w", e.text, err)
		}
	}
	declareResponses(responses, declared)
	return nil
}

// declareResponses applies a method's own statuses and headers to the responses of its operation. The default status of
// each code remains, because the edge's own errors keep it.
func declareResponses(responses object, declared *httprule.Response) {
	success := member(responses, "200")
	delete(responses, "200")
	for _, h := range declared.Headers {
		header := object{"schema": object{"type": "string"}}
		if h.Value != "" {
			header["description"] = h.Value
		}
		member(success, "headers")[h.Name] = header
	}
	for _, status := range slices.Concat([]int{declared.Status}, declared.Others, slices.Collect(maps.Values(declared.Errors))) {
		switch key := strconv.Itoa(status); {
		case status == http.StatusNoContent:
			responses[key] = object{"description": "The request has succeeded.", "headers": success["headers"]}
		case status < http.StatusBadRequest:
			responses[key] = success
		case responses[key] == nil:
			responses[key] = refusal(status, declared)
		}
	}
}

// refusal describes an error status that only the application uses.
func refusal(status int, declared *httprule.Response) object {
	text, code := "The application has refused the request.", codes.FailedPrecondition
	var names []string
	for _, c := range slices.Sorted(maps.Keys(declared.Errors)) {
		if declared.Errors[c] == status {
			names = append(names, errcode.Name(c))
			_ = code.UnmarshalJSON([]byte(strconv.Quote(errcode.Name(c)))) // these codes have the same names in gRPC
		}
	}
	description := text
	if len(names) > 0 {
		description += " The code is " + strings.Join(names, " or ") + "."
	}
	return object{
		"description": description,
		"headers":     headerRefs("Traceparent"),
		"content": object{
			"application/json": object{"schema": ref("schemas", statusSchema), "example": object{"code": int(code), "message": text}},
		},
	}
}

func headerRefs(names ...string) object {
	out := object{}
	for _, name := range names {
		out[name] = ref("headers", name)
	}
	return out
}

// exemplify adds an example to a JSON request body or response. If text is empty, it derives the
// example from the schema.
func exemplify(doc object, of any, text string) error {
	body := media(of)
	if body == nil {
		return nil
	}
	if text != "" {
		var value any
		err := json.Unmarshal([]byte(text), &value)
		body["example"] = value
		return err
	}
	schema, _ := body["schema"].(object)
	body["example"] = exampleOf(doc, schema, "", 0)
	return nil
}

// exampleOf returns an example value for a schema. name is the field name.
func exampleOf(doc, schema object, name string, depth int) any {
	const deepest = 5 // a message can contain itself
	if to, ok := schema["$ref"].(string); ok {
		schema, _ = member(doc, "components", "schemas")[strings.TrimPrefix(to, "#/components/schemas/")].(object)
	}
	for _, choice := range []string{"anyOf", "oneOf"} {
		if of, ok := schema[choice].([]any); ok && len(of) > 0 {
			first, _ := of[0].(object)
			return exampleOf(doc, first, name, depth)
		}
	}
	if values, ok := schema["enum"].([]any); ok && len(values) > 0 {
		return values[len(values)-1] // the first value usually means "unspecified"
	}
	switch schema["type"] {
	case "object":
		out := object{}
		properties, _ := schema["properties"].(object)
		for field, s := range properties {
			if s, ok := s.(object); ok && depth < deepest {
				out[field] = exampleOf(doc, s, field, depth+1)
			}
		}
		if of, ok := schema["additionalProperties"].(object); ok && depth < deepest {
			out["name"] = exampleOf(doc, of, "value", depth+1)
		}
		return out
	case "array":
		items, _ := schema["items"].(object)
		if depth >= deepest {
			return []any{}
		}
		return []any{exampleOf(doc, items, strings.TrimSuffix(name, "s"), depth+1)}
	case "boolean":
		return true
	case "integer", "number":
		return 1
	case "string":
		return exampleText(schema, name)
	default:
		return object{}
	}
}

func exampleText(schema object, name string) string {
	switch format, _ := schema["format"].(string); {
	case format == "int64" || format == "uint64":
		return "5"
	case format == "date-time":
		return "2026-01-02T15:04:05Z"
	case format == "byte" || format == "bytes":
		return "AAE="
	case name == "@type":
		return "type.googleapis.com/google.protobuf.Empty"
	case name == "txn_id" || name == "original_txn_id":
		return exampleTxn
	case name == "location":
		return "/v1/txns/" + exampleTxn
	case name == "":
		return "text"
	case name == "id" || strings.HasSuffix(name, "_id"):
		return strings.TrimSuffix(strings.TrimSuffix(name, "id"), "_") + "1"
	default:
		return name
	}
}
