package dispatch

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// marshalResponse is like apijson.Marshal, but an instance without a JSON form fails only its own row of a read or a list.
// Commands refuse such instances, but a stored one may hold an Any whose type only another release has.
func marshalResponse(m proto.Message, logger *slog.Logger) ([]byte, error) {
	raw, err := apijson.Marshal(m)
	if err == nil {
		return raw, nil
	}
	fails := func(instance *anypb.Any) bool {
		if _, err := apijson.Marshal(instance); err == nil {
			return false
		}
		if content, err := instance.UnmarshalNew(); err == nil {
			logWithoutJSON(logger, content)
		}
		return true
	}
	m = proto.Clone(m) // binary clients may share it
	protowalk.EachMessage(m.ProtoReflect(), func(part protoreflect.Message) bool {
		switch row := part.Interface().(type) {
		case *edgev1.ReadResult:
			if fails(row.GetInstance()) {
				row.Instance = nil
				row.Error = txnstate.ErrorToProto(txn.Errorf(errcode.Internal, "the instance cannot be represented in JSON"))
			}
		case *edgev1.ListRow:
			if fails(row.GetInstance()) {
				row.Instance = nil
			}
		case *anypb.Any: // the whole response fails, but the log should name the cause
			fails(row)
		default:
			logWithoutJSON(logger, row)
		}
		return true
	})
	return apijson.Marshal(m)
}

// logWithoutJSON logs the key of m, if it is an instance without a JSON form.
func logWithoutJSON(logger *slog.Logger, m proto.Message) {
	for fd, v := range m.ProtoReflect().Range {
		if options, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions); !options.GetKey() {
			continue
		}
		if _, err := apijson.Marshal(m); err != nil {
			logger.Error("an instance cannot be represented in JSON; update or delete it",
				"type", proto.MessageName(m), "key", v.String(), "error", err)
		}
	}
}

// DecodeJSON decodes a request of the method, or a part of one, accepting both proto and JSON field names. It rejects
// numbers that would lose precision, and unknown fields unless the method ignores them.
func (m *Method) DecodeJSON(data []byte, in proto.Message) error {
	if apijson.UnmarshalPlain(data, in) {
		return nil
	}
	if err := frame.CheckJSON(data); err != nil {
		return fmt.Errorf("the body is %w", err)
	}
	md := in.ProtoReflect().Descriptor()
	data, err := jsonfield.Unmarshal(data, in, m.ignoresUnknown)
	if err == nil {
		return jsonfield.CheckNumbers(data, md)
	}
	var tree any
	if json.Unmarshal(data, &tree) == nil {
		if unknown := unknownField(tree, md, ""); unknown != nil {
			return unknown
		}
	}
	return errors.New(rpcstatus.Tidy(err.Error()))
}

// unknownField returns an error for the first unknown field in tree, in name order, or nil.
func unknownField(tree any, md protoreflect.MessageDescriptor, path string) error {
	object, ok := tree.(map[string]any)
	if !ok || md.FullName().Parent() == "google.protobuf" {
		return nil // well-known types have special JSON forms
	}
	for _, name := range slices.Sorted(maps.Keys(object)) {
		fd := jsonfield.Of(md, name)
		if fd == nil {
			names := make([]string, md.Fields().Len())
			for i := range names {
				names[i] = apijson.Name(md.Fields().Get(i))
			}
			return fmt.Errorf("unknown field %q%s; the fields of %s are %s",
				path+name, suggest.Hint(name, names), md.FullName(), strings.Join(names, ", "))
		}
		fd, values := jsonfield.Elements(fd, object[name])
		if fd.Message() == nil {
			continue
		}
		for _, v := range values {
			if err := unknownField(v, fd.Message(), path+name+"."); err != nil {
				return err
			}
		}
	}
	return nil
}
