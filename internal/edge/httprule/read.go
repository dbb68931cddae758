package httprule

import (
	"bytes"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/grpc-ecosystem/grpc-gateway/v2/utilities"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Received is an HTTP request whose path matches a rule.
type Received struct {
	URL *url.URL
	// Path holds the unescaped values of the path variables.
	Path map[string]string
	Body []byte
	// Unmarshal decodes JSON into a message.
	Unmarshal func([]byte, proto.Message) error
}

// Read decodes an HTTP request into a request message; it is the inverse of Rule.Request. It
// returns a txn.Error if part of the input would be ignored, or if the path and the body disagree.
// mask is the method's update mask, or nil.
func (r *Rule) Read(in proto.Message, from Received, mask *Mask) error {
	m := in.ProtoReflect()
	given, err := r.queryOf(m.Descriptor(), from.URL)
	if err != nil {
		return err
	}
	if err := r.readBody(m, from); err != nil {
		return err
	}
	var bound [][]string
	for _, name := range r.Variables() {
		was, inBody := valueAt(m, name)
		if err := runtime.PopulateFieldFromPath(in, name, from.Path[name]); err != nil {
			return txn.Errorf(errcode.InvalidArgument, "%s: %v", name, err)
		}
		now, fd := valueAt(m, name)
		if inBody != nil && !was.Equal(now) {
			return txn.Errorf(errcode.InvalidArgument, "%s is %q in the path and %q in the body; leave one of them out",
				name, now.String(), was.String()).With(errdetail.Field, name)
		}
		if fd != nil {
			if err := jsonfield.CheckText(fd, name, from.Path[name]); err != nil {
				return txn.Errorf(errcode.InvalidArgument, "%s", err)
			}
		}
		bound = append(bound, strings.Split(name, "."))
	}
	query := url.Values{}
	for key, values := range given {
		// grpc-gateway prefers a .proto name to another field's json_name, unlike the body and the OpenAPI document.
		name, _, _ := strings.Cut(key, "[")
		resolved := canonical(m.Descriptor(), name) + key[len(name):]
		query[resolved] = append(query[resolved], values...)
		for _, text := range values {
			if fd := fieldAt(m.Descriptor(), key); fd != nil {
				if err := jsonfield.CheckText(fd, key, text); err != nil {
					return txn.Errorf(errcode.InvalidArgument, "%s", err)
				}
			}
		}
	}
	if len(query) > 0 { // building the filter costs more than the rest of a simple request
		if err := runtime.PopulateQueryParameters(in, query, utilities.NewDoubleArray(bound)); err != nil {
			return txn.Errorf(errcode.InvalidArgument, "%s", err)
		}
	}
	if err := apijson.CheckNumbers(in); err != nil {
		return txn.Errorf(errcode.InvalidArgument, "%s", err)
	}
	mask.Resolve(in)
	switch {
	case mask == nil || len(bytes.TrimSpace(from.Body)) == 0:
	case r.Body == "*":
		mask.Fill(in, from.Body)
	case r.Body == mask.Resource.TextName() && mask.empty(in):
		mask.Name(in, from.Body)
	}
	return nil
}

func (r *Rule) readBody(m protoreflect.Message, from Received) error {
	body := bytes.TrimSpace(from.Body)
	if len(body) == 0 {
		return nil
	}
	refuse := func(err error) error {
		if err != nil {
			return txn.Errorf(errcode.InvalidArgument, "%s", err)
		}
		return nil
	}
	fd := m.Descriptor().Fields().ByTextName(r.Body)
	switch {
	case r.Body == "*":
		return refuse(from.Unmarshal(from.Body, m.Interface()))
	case r.Body == "" && string(body) == "{}":
		return nil
	case r.Body == "":
		return txn.Errorf(errcode.InvalidArgument, "%s %s takes no body; pass its fields in the path and the query", r.Verb, from.URL.Path)
	case fd == nil:
		return txn.Errorf(errcode.Internal, "%s has no field %s", m.Descriptor().FullName(), r.Body)
	case fd.Message() != nil && !fd.IsList() && !fd.IsMap():
		return refuse(from.Unmarshal(from.Body, m.Mutable(fd).Message().Interface()))
	default: // protojson decodes lists and scalars only inside an object
		return refuse(from.Unmarshal(slices.Concat([]byte(`{"`+r.Body+`":`), body, []byte("}")), m.Interface()))
	}
}

// queryOf returns the parameters of a query. It rejects unknown ones, unless the method ignores them. Otherwise a
// misspelled filter would silently match everything.
func (r *Rule) queryOf(md protoreflect.MessageDescriptor, u *url.URL) (url.Values, error) {
	if u.RawQuery == "" {
		return nil, nil
	}
	query := u.Query()
	known := map[string]string{}
	if r.Body != "*" {
		r.parameters(known, md, "", "", 0)
	}
	for key := range query {
		name, _, _ := strings.Cut(key, "[") // map fields are written as name[key]
		if known[canonical(md, name)] != "" {
			continue
		}
		// A field of the request is not unknown, only misplaced, and its sender expects it to take effect.
		if r.ignoresUnknown && fieldAt(md, name) == nil {
			delete(query, key)
			continue
		}
		names := slices.Sorted(maps.Values(known))
		has := strings.Join(names, ", ")
		if has == "" {
			has = "none"
		}
		return nil, txn.Errorf(errcode.InvalidArgument, "unknown query parameter %q%s; %s %s accepts: %s",
			key, suggest.Hint(name, names), r.Verb, u.Path, has)
	}
	return query, nil
}

// parameters adds the valid query parameters to known, which maps their .proto paths to those in the OpenAPI document.
func (r *Rule) parameters(known map[string]string, md protoreflect.MessageDescriptor, prefix, shown string, depth int) {
	const deepest = 5 // messages may be recursive
	for i := range md.Fields().Len() {
		fd := md.Fields().Get(i)
		name := prefix + fd.TextName()
		switch {
		case name == r.Body || slices.Contains(r.Variables(), name) || depth > deepest:
		case fd.Message() == nil || fd.IsMap() || isScalarMessage(fd.Message()):
			known[name] = shown + apijson.Name(fd)
		case !fd.IsList():
			r.parameters(known, fd.Message(), name+".", shown+apijson.Name(fd)+".", depth+1)
		}
	}
}

// canonical rewrites a dotted path to use proto field names; clients may also use JSON names.
func canonical(md protoreflect.MessageDescriptor, path string) string {
	var names []string
	for name := range strings.SplitSeq(path, ".") {
		if md == nil {
			return path
		}
		fd := jsonfield.Of(md, name)
		if fd == nil {
			return path
		}
		names, md = append(names, fd.TextName()), fd.Message()
	}
	return strings.Join(names, ".")
}

// fieldAt returns the field that a query parameter refers to, or nil.
func fieldAt(md protoreflect.MessageDescriptor, path string) (fd protoreflect.FieldDescriptor) {
	for name := range strings.SplitSeq(path, ".") {
		if md == nil {
			return nil
		}
		if fd = jsonfield.Of(md, name); fd == nil {
			return nil
		}
		md = fd.Message()
	}
	return fd
}

// valueAt returns the value and descriptor of the field at a dotted path. The descriptor is nil if
// the field is not set.
func valueAt(m protoreflect.Message, path string) (protoreflect.Value, protoreflect.FieldDescriptor) {
	name, rest, nested := strings.Cut(path, ".")
	fd := m.Descriptor().Fields().ByTextName(name)
	switch {
	case fd == nil || !m.Has(fd):
		return protoreflect.Value{}, nil
	case nested:
		return valueAt(m.Get(fd).Message(), rest)
	default:
		return m.Get(fd), fd
	}
}

var variable = regexp.MustCompile(`\{[^}]*\}`)

// Order returns a sort key that puts more specific paths first: /x/new, then /x/{id}:watch, then
// /x/{id}.
func (r *Rule) Order() string {
	const anything, end = "\uFFFE", "\uFFFF"
	return variable.ReplaceAllLiteralString(r.Path, anything) + end
}

// Pattern returns a regular expression that matches the rule's escaped paths.
func (r *Rule) Pattern() *regexp.Regexp {
	var b strings.Builder
	rest := r.Path
	for at := variable.FindStringIndex(rest); at != nil; at = variable.FindStringIndex(rest) {
		one := "[^/]+"
		if strings.Contains(rest[at[0]:at[1]], "/") || strings.Contains(rest[at[0]:at[1]], "**") {
			one = ".+"
		}
		b.WriteString(regexp.QuoteMeta(rest[:at[0]]) + one)
		rest = rest[at[1]:]
	}
	return regexp.MustCompile("^" + b.String() + regexp.QuoteMeta(rest) + "$")
}

// HasEmptySegment reports whether a variable has matched an empty segment of an escaped path, which grpc-gateway
// allows. values has the path's variables. Only "**" may match nothing.
func (r *Rule) HasEmptySegment(path string, values map[string]string) bool {
	if strings.Contains(r.Path, "**") {
		return false
	}
	trailing := strings.HasSuffix(path, "/") && !strings.HasSuffix(r.Path, "/")
	for _, value := range values {
		if value == "" {
			return true
		}
	}
	return trailing || strings.Contains(path, "//")
}
