package httprule

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// An application can choose only among these statuses. Any other would tell a client or a proxy to retry, to sign in again
// or to go elsewhere, or has a meaning that the edge gives it, such as 304 and 412.
var (
	successStatuses = []int{200, 201, 202, 204}
	errorStatuses   = []int{400, 402, 403, 404, 406, 409, 410, 415, 422, 423, 424, 428, 451}
)

// ControlsSharedCache reports whether a CDN or a proxy obeys a header in place of Cache-Control, so that it could make
// them share a response that is marked as private.
func ControlsSharedCache(name string) bool {
	const suffix = "-cache-control"
	return strings.EqualFold(name, "surrogate-control") || strings.EqualFold(name, "edge-control") ||
		strings.EqualFold(name, "x-accel-expires") || strings.EqualFold(name[max(0, len(name)-len(suffix)):], suffix)
}

// reservedHeader matches the lower-case names of the headers that an application cannot set.
var reservedHeader = regexp.MustCompile(`^(` + strings.Join([]string{
	// They frame the response.
	`connection|keep-alive|te|trailer.*|transfer-encoding|upgrade|date|content-(type|length|encoding|range)`,
	// The edge or one of its protocols sets them.
	`etag|retry-after|ratelimit.*|idempotent-replayed|preference-applied|trace(parent|state)|www-authenticate`,
	`x-content-type-options|x-http-code|(rkcy|grpc|connect|access-control)-.*|.*-bin`,
	// They control a proxy.
	`(proxy|x-accel)-.*|x-sendfile`,
	// They affect the whole site.
	`strict-transport-security|alt-svc|clear-site-data`,
}, "|") + `)$`)

var (
	headerName  = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9-]*$`)
	headerValue = regexp.MustCompile(`^[ -~]*$`)
)

// Response holds the statuses and headers that a method's options give its HTTP responses.
type Response struct {
	// Status is the status of a success.
	Status int
	// Others has the further statuses that a hand-written method can choose.
	Others []int
	// Errors has the statuses that replace the default of a code.
	Errors  map[errcode.Code]int
	Headers []Header
}

// Header is a declared header of a success.
type Header struct {
	// Name is in canonical form.
	Name string
	// Value may name fields of the response in braces. It is empty if only the method sets the header.
	Value string
	// fields maps each variable in Value, with its braces, to the path of its field in the response's JSON.
	fields map[string][]string
}

// ResponseOf returns the response options of a method, including the defaults of its file.
func ResponseOf(method protoreflect.MethodDescriptor) (*Response, error) {
	file, _ := proto.GetExtension(method.ParentFile().Options(), edgev1.E_File).(*edgev1.FileOptions)
	options, _ := proto.GetExtension(method.Options(), edgev1.E_Method).(*edgev1.MethodOptions)
	own := options.GetHttpResponse()
	r := &Response{Status: cmp.Or(int(own.GetStatus()), http.StatusOK), Errors: map[errcode.Code]int{}}
	isStream := method.IsStreamingClient() || method.IsStreamingServer()
	switch {
	case own != nil && (isStream || len(All(method)) == 0):
		return nil, errors.New("http_response applies only to a unary method with the option google.api.http; remove it, or add a path")
	case isStream:
		return r, nil
	case !slices.Contains(successStatuses, r.Status):
		return nil, fmt.Errorf("a success cannot have the status %d; use one of %v, or serve the path with a route",
			r.Status, successStatuses)
	}
	for _, e := range []*edgev1.ErrorStatuses{file.GetErrors(), own.GetErrors()} {
		if err := r.addErrors(e); err != nil {
			return nil, err
		}
	}
	for _, status := range own.GetOtherStatuses() {
		if allowed := slices.Concat(successStatuses, errorStatuses); !slices.Contains(allowed, int(status)) {
			return nil, fmt.Errorf("other_statuses cannot have %d; use one of %v, or serve the path with a route", status, allowed)
		}
		r.Others = append(r.Others, int(status))
	}
	for _, line := range own.GetHeaders() {
		h, err := parseHeader(line, method.Output())
		if err != nil {
			return nil, fmt.Errorf("header %q: %w", line, err)
		}
		if r.Declares(h.Name) {
			return nil, fmt.Errorf("the header %s is declared twice; join its values with a comma", h.Name)
		}
		r.Headers = append(r.Headers, h)
	}
	return r, nil
}

// CanChooseStatus reports whether an application may choose the HTTP status of errors with the given code.
func CanChooseStatus(code errcode.Code) bool {
	_, ok := statusesByCode(nil)[code]
	return ok
}

// statusesByCode returns every field of e, which may be nil.
func statusesByCode(e *edgev1.ErrorStatuses) map[errcode.Code]uint32 {
	return map[errcode.Code]uint32{
		errcode.InvalidArgument:    e.GetInvalidArgument(),
		errcode.FailedPrecondition: e.GetFailedPrecondition(),
		errcode.NotFound:           e.GetNotFound(),
		errcode.AlreadyExists:      e.GetAlreadyExists(),
		errcode.PermissionDenied:   e.GetPermissionDenied(),
	}
}

func (r *Response) addErrors(e *edgev1.ErrorStatuses) error {
	for code, status := range statusesByCode(e) {
		if status == 0 {
			continue
		}
		if !slices.Contains(errorStatuses, int(status)) {
			return fmt.Errorf("%s cannot have the status %d, which would mislead clients and proxies; use one of %v",
				errcode.Name(code), status, errorStatuses)
		}
		r.Errors[code] = int(status)
	}
	return nil
}

// Declares reports whether the method has declared the header with the given name, in any case.
func (r *Response) Declares(name string) bool {
	return slices.ContainsFunc(r.Headers, func(h Header) bool { return strings.EqualFold(h.Name, name) })
}

func parseHeader(line string, output protoreflect.MessageDescriptor) (Header, error) {
	name, value, _ := strings.Cut(line, ":")
	h := Header{Name: http.CanonicalHeaderKey(name), Value: strings.TrimSpace(value), fields: map[string][]string{}}
	switch {
	case !headerName.MatchString(name) || !headerValue.MatchString(value):
		return h, errors.New(`write it as "Name: value" or "Name", in printable ASCII`)
	case h.Name == "Set-Cookie":
		return h, errors.New("a method cannot set Set-Cookie; call edge.SetCookie in a hand-written method")
	case reservedHeader.MatchString(strings.ToLower(name)), ControlsSharedCache(name):
		return h, fmt.Errorf("a method cannot set %s; serve the path with a route if you need it", h.Name)
	case strings.ContainsAny(variable.ReplaceAllString(value, ""), "{}"):
		return h, fmt.Errorf("its braces do not match; put a field of %s in each pair", output.Name())
	}
	for _, v := range variable.FindAllString(value, -1) {
		md := output
		for name := range strings.SplitSeq(strings.Trim(v, "{}"), ".") {
			var fd protoreflect.FieldDescriptor
			if md != nil && md.FullName().Parent() != "google.protobuf" { // the JSON of a well-known type lacks its fields
				fd = cmp.Or(md.Fields().ByTextName(name), jsonfield.Of(md, name))
			}
			if fd == nil || fd.IsList() || fd.IsMap() {
				return h, fmt.Errorf("%s is not a singular field of the response, %s", v, output.Name())
			}
			h.fields[v] = append(h.fields[v], apijson.Name(fd))
			md = fd.Message()
		}
		if md != nil && !isScalarMessage(md) {
			return h, fmt.Errorf("%s is a message; name one of its fields", v)
		}
	}
	return h, nil
}

// Expand returns the header's value for a response in JSON. It percent-encodes the fields, because a client may have
// chosen them. It returns "" if one of them is null, an empty string, "." or "..".
func (h Header) Expand(response []byte) string {
	if len(h.fields) == 0 {
		return h.Value
	}
	var tree any
	d := json.NewDecoder(bytes.NewReader(response))
	d.UseNumber()
	complete := d.Decode(&tree) == nil
	value := variable.ReplaceAllStringFunc(h.Value, func(v string) string {
		at := tree
		for _, name := range h.fields[v] {
			object, _ := at.(map[string]any)
			at = object[name]
		}
		// A dot segment would make a URL name another resource. Encoding does not help, because browsers resolve %2E too.
		isDotSegment := at == "." || at == ".."
		complete = complete && at != nil && at != "" && !isDotSegment
		// Unlike PathEscape, this also protects a query, as in a Link header.
		return strings.ReplaceAll(url.QueryEscape(fmt.Sprint(at)), "+", "%20")
	})
	if !complete {
		return ""
	}
	return value
}
