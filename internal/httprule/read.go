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

	"github.com/rocketcycle/rocketcycle/internal/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/suggest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Received is an HTTP request whose path matches a rule.
type Received struct {
	URL *url.URL
	// Path has the values of the variables, unescaped.
	Path map[string]string
	Body []byte
	// Unmarshal reads JSON into a message.
	Unmarshal func([]byte, proto.Message) error
}

// Read fills the request of a method: the reverse of Request. It refuses, with a txn.Error,
// what would be left out or contradicts itself. mask is that of the method, nil if there is
// none.
func (r *Rule) Read(in proto.Message, from Received, mask *Mask) error {
	m := in.ProtoReflect()
	if err := r.checkQuery(m.Descriptor(), from.URL); err != nil {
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
	for key, values := range from.URL.Query() {
		for _, text := range values {
			if fd := fieldAt(m.Descriptor(), key); fd != nil {
				if err := jsonfield.CheckText(fd, key, text); err != nil {
					return txn.Errorf(errcode.InvalidArgument, "%s", err)
				}
			}
		}
	}
	if err := runtime.PopulateQueryParameters(in, from.URL.Query(), utilities.NewDoubleArray(bound)); err != nil {
		return txn.Errorf(errcode.InvalidArgument, "%s", err)
	}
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
		return txn.Errorf(errcode.InvalidArgument, "%s %s takes no body; what it says is in the path and the query", r.Verb, from.URL.Path)
	case fd == nil:
		return txn.Errorf(errcode.Internal, "%s has no field %s", m.Descriptor().FullName(), r.Body)
	case fd.Message() != nil && !fd.IsList() && !fd.IsMap():
		return refuse(from.Unmarshal(from.Body, m.Mutable(fd).Message().Interface()))
	default: // JSON has lists and plain values within an object only
		return refuse(from.Unmarshal(slices.Concat([]byte(`{"`+r.Body+`":`), body, []byte("}")), m.Interface()))
	}
}

// checkQuery refuses parameters that the request does not have: a typing error would
// otherwise ask for everything.
func (r *Rule) checkQuery(md protoreflect.MessageDescriptor, u *url.URL) error {
	if u.RawQuery == "" {
		return nil
	}
	known := map[string]bool{}
	if r.Body != "*" {
		r.parameters(known, md, "", 0)
	}
	for key := range u.Query() {
		name, _, _ := strings.Cut(key, "[") // of a map
		if known[canonical(md, name)] {
			continue
		}
		names := slices.Sorted(maps.Keys(known))
		has := strings.Join(names, ", ")
		if has == "" {
			has = "none"
		}
		return txn.Errorf(errcode.InvalidArgument, "unknown query parameter %q%s; %s %s has %s", key, suggest.Hint(name, names), r.Verb, u.Path, has)
	}
	return nil
}

// parameters adds the names of the fields that the query may have.
func (r *Rule) parameters(known map[string]bool, md protoreflect.MessageDescriptor, prefix string, depth int) {
	const deepest = 5 // messages may have fields of their own kind
	for i := range md.Fields().Len() {
		fd := md.Fields().Get(i)
		name := prefix + fd.TextName()
		switch {
		case name == r.Body || slices.Contains(r.Variables(), name) || depth > deepest:
		case fd.Message() == nil || fd.IsMap() || inOneWord(fd.Message()):
			known[name] = true
		case !fd.IsList():
			r.parameters(known, fd.Message(), name+".", depth+1)
		}
	}
}

// canonical returns the path of a field as the .proto file has it; clients may use either
// form of each name.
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

// fieldAt returns the field that a query parameter means, nil if it is not one.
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

// valueAt returns the field that a path with dots leads to; no descriptor if it is not set.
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

// Order sorts rules so that the first one that matches a path is the one that is meant:
// /x/new comes before /x/{id}:watch, and that before /x/{id}.
func (r *Rule) Order() string {
	const anything, end = "\uFFFE", "\uFFFF"
	return variable.ReplaceAllLiteralString(r.Path, anything) + end
}

// Pattern matches the paths that the rule is for, as they are sent.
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
