// Package httprule converts between request messages and HTTP requests, following a method's
// google.api.http option:
//
//	rule, err := httprule.Of("/rpg.v1.RpgService/ReadPlayer")
//	target, body, err := rule.Request(&rpgv1.ReadPlayerRequest{Id: "anna"}) // GET /v1/players/anna
package httprule

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Rule is one HTTP binding of a method.
type Rule struct {
	// Verb is the HTTP method.
	Verb string
	// Path is the path template, with request fields in braces.
	Path string
	// Body names the request field that is sent as the body: "*" for the whole request, or "" for
	// no body.
	Body string

	name, responseBody string
	// responseMember is the JSON name of the field responseBody.
	responseMember string
	// ignoresUnknown is set if the method's file has the option ignore_unknown.
	ignoresUnknown bool
}

// Of returns the primary HTTP binding of a method, named as /package.Service/Method.
func Of(method string) (*Rule, error) {
	name := protoreflect.FullName(strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", "."))
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
	if err != nil {
		return nil, fmt.Errorf("method %s is not known to this program: %w", name, err)
	}
	rules := All(d)
	if len(rules) == 0 {
		return nil, fmt.Errorf("%s has no google.api.http option, so it is not served over HTTP", name)
	}
	return rules[0], nil
}

// All returns all HTTP bindings of a method, starting with the primary one.
func All(method protoreflect.Descriptor) (out []*Rule) {
	option, _ := proto.GetExtension(method.Options(), annotations.E_Http).(*annotations.HttpRule)
	for _, o := range append([]*annotations.HttpRule{option}, option.GetAdditionalBindings()...) {
		r := &Rule{name: string(method.FullName()), Body: o.GetBody(), responseBody: o.GetResponseBody()}
		r.ignoresUnknown = IgnoresUnknown(method)
		if m, ok := method.(protoreflect.MethodDescriptor); ok {
			if fd := m.Output().Fields().ByTextName(r.responseBody); fd != nil {
				r.responseMember = apijson.Name(fd)
			}
		}
		switch p := o.GetPattern().(type) {
		case *annotations.HttpRule_Get:
			r.Verb, r.Path = http.MethodGet, p.Get
		case *annotations.HttpRule_Put:
			r.Verb, r.Path = http.MethodPut, p.Put
		case *annotations.HttpRule_Post:
			r.Verb, r.Path = http.MethodPost, p.Post
		case *annotations.HttpRule_Delete:
			r.Verb, r.Path = http.MethodDelete, p.Delete
		case *annotations.HttpRule_Patch:
			r.Verb, r.Path = http.MethodPatch, p.Patch
		case *annotations.HttpRule_Custom:
			r.Verb, r.Path = p.Custom.GetKind(), p.Custom.GetPath()
		default:
			continue
		}
		out = append(out, r)
	}
	return out
}

// IgnoresUnknown reports whether a method ignores the JSON fields and query parameters that its request does not have.
func IgnoresUnknown(method protoreflect.Descriptor) bool {
	options, _ := proto.GetExtension(method.ParentFile().Options(), edgev1.E_File).(*edgev1.FileOptions)
	return options.GetIgnoreUnknown()
}

// Variables returns the names of the request fields that appear in the path.
func (r *Rule) Variables() (out []string) {
	for _, part := range strings.Split(r.Path, "{")[1:] {
		variable, _, _ := strings.Cut(part, "}")
		name, _, _ := strings.Cut(variable, "=")
		out = append(out, strings.TrimSpace(name))
	}
	return out
}

// AnswerIn returns the part of a response that is sent as the HTTP body (see response_body).
func (r *Rule) AnswerIn(out proto.Message) proto.Message {
	if r.responseBody == "" {
		return out
	}
	m := out.ProtoReflect()
	fd := m.Descriptor().Fields().ByTextName(r.responseBody)
	if fd == nil || fd.Message() == nil || fd.IsList() || fd.IsMap() {
		return out
	}
	return m.Mutable(fd).Message().Interface()
}

// AnswerBody returns the part of a JSON-encoded response that is sent as the HTTP body: the field that the
// rule's response_body option names, or the whole response if the option is not set.
func (r *Rule) AnswerBody(answer []byte) ([]byte, error) {
	if r.responseBody == "" {
		return answer, nil
	}
	fields := map[string]json.RawMessage{}
	err := json.Unmarshal(answer, &fields)
	return fields[r.responseMember], err
}

// Request encodes a request message as an HTTP path with query, and a JSON body. body is nil if the
// rule has none.
func (r *Rule) Request(in proto.Message) (target string, body []byte, err error) {
	in = proto.Clone(in)
	m := in.ProtoReflect()
	if target, err = r.fillPath(m); err != nil {
		return "", nil, err
	}
	write := protojson.MarshalOptions{UseProtoNames: true}
	query := url.Values{}
	switch r.Body {
	case "":
		err = addQuery(query, "", m)
	case "*":
		body, err = write.Marshal(in)
	default:
		fd := m.Descriptor().Fields().ByTextName(r.Body)
		if fd == nil || fd.Message() == nil || fd.IsList() || fd.IsMap() {
			return "", nil, fmt.Errorf(
				"%s: the body %q is not a message; the body of a google.api.http option must be * or a singular message field",
				r.name, r.Body)
		}
		if body, err = write.Marshal(m.Get(fd).Message().Interface()); err == nil {
			m.Clear(fd)
			err = addQuery(query, "", m)
		}
	}
	if err != nil {
		return "", nil, fmt.Errorf("%s: %w", r.name, err)
	}
	if len(query) > 0 {
		target += "?" + query.Encode()
	}
	return target, body, nil
}

// fillPath replaces each {field} and {field=pattern} with the field's value, and clears the field
// in m.
func (r *Rule) fillPath(m protoreflect.Message) (string, error) {
	var out strings.Builder
	rest := r.Path
	for {
		before, after, found := strings.Cut(rest, "{")
		out.WriteString(before)
		if !found {
			return out.String(), nil
		}
		variable, tail, _ := strings.Cut(after, "}")
		rest = tail
		name, pattern, _ := strings.Cut(variable, "=")
		at, fd, err := find(m, name)
		if err != nil {
			return "", fmt.Errorf("%s: %w", r.name, err)
		}
		value, err := text(fd, at.Get(fd))
		if err != nil {
			return "", fmt.Errorf("%s: %w", r.name, err)
		}
		if value == "" {
			return "", fmt.Errorf("%s: %s is empty, but is required in the path", r.name, name)
		}
		at.Clear(fd)
		segments := []string{value}
		if strings.ContainsAny(pattern, "/") || strings.Contains(pattern, "**") {
			segments = strings.Split(value, "/")
		}
		for i := range segments {
			segments[i] = url.PathEscape(segments[i])
		}
		out.WriteString(strings.Join(segments, "/"))
	}
}
