package dispatch

import (
	"context"
	"fmt"
	"mime"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// RevealKey is the request header with which an admin asks for sensitive fields. Its value is the reason.
const RevealKey = "rkcy-reveal"

// maxAuditText limits the reason and the subject of a reveal, in bytes.
const maxAuditText = 1000

// Auditor records in the audit log that the caller in ctx is about to see sensitive fields.
type Auditor func(ctx context.Context, reason, subject string) error

// sensitiveCrud returns the built-in command of a method if its instances can have sensitive fields. No code of the
// application decides what such a method returns, so the gateway masks them for staff.
func sensitiveCrud(d protoreflect.MethodDescriptor) rkcyv1.Crud {
	crud, _ := proto.GetExtension(d.Options(), rkcyv1.E_Crud).(rkcyv1.Crud)
	if crud == rkcyv1.Crud_CRUD_UNSPECIFIED || !access.CanBeSensitive(d.Output()) {
		return rkcyv1.Crud_CRUD_UNSPECIFIED
	}
	return crud
}

// masksFor reports whether the gateway masks the method's responses to a caller, unless they are revealed.
func (m *Method) masksFor(c txn.Caller) bool {
	return m.sensitiveCrud != rkcyv1.Crud_CRUD_UNSPECIFIED && !c.EndUser
}

// masksSensitive reports whether the gateway masks the sensitive fields in the response of r.
func (r *RequestCtx) masksSensitive() bool { return r.masksWith(r.options.revealed) }

func (r *RequestCtx) masksWith(reveal bool) bool {
	return r.Target.masksFor(r.Client.Caller) && (!reveal || access.HasSecret(r.Target.Output.Descriptor()))
}

// mayGetMasksFrom reports whether a caller may have read parts of a request of m masked.
func (m *Method) mayGetMasksFrom(c txn.Caller) bool { return m.takesMasks && !c.EndUser }

// possibleMasks returns the argument for txnctx.WithPossibleMasks, with which the transactions of a call cannot overwrite a
// value with such a mask.
func (m *Method) possibleMasks(c txn.Caller, request proto.Message) string {
	if !m.mayGetMasksFrom(c) {
		return ""
	}
	return access.PossibleMasks(request)
}

// withReveal applies the header RevealKey of a unary call. It returns only once the audit log has the entry.
func (v *visibility) withReveal(ctx context.Context, r *RequestCtx, in any) (context.Context, error) {
	reasons := r.values(RevealKey)
	if len(reasons) == 0 || !r.Target.appliesRules && r.Target.sensitiveCrud == rkcyv1.Crud_CRUD_UNSPECIFIED {
		return ctx, nil
	}
	// A header has only ASCII, so other text comes in the encoded words of RFC 2047.
	reason, err := new(mime.WordDecoder).DecodeHeader(strings.Join(reasons, ", "))
	reason = strings.TrimSpace(strings.ToValidUTF8(reason, "\uFFFD"))
	p, authenticated := auth.PrincipalFrom(ctx)
	switch {
	case authenticated && p.Role < auth.Admin:
		return nil, txn.Errorf(errcode.PermissionDenied, "%s requires the role %s; %s has the role %s",
			RevealKey, auth.Admin, p.ID(), p.Role)
	case err != nil || reason == "" || len(reason) > maxAuditText:
		return nil, txn.Errorf(errcode.InvalidArgument, "%s must give a reason of at most %d bytes for the audit log",
			RevealKey, maxAuditText)
	case v.audit == nil:
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s needs an audit log, which only the edge of a platform has", RevealKey)
	}
	subject := r.Target.ShortName
	if request, ok := in.(proto.Message); ok {
		subject += identifiers(request.ProtoReflect(), r.Target.Output.Descriptor())
	}
	if len(subject) > maxAuditText {
		subject = strings.ToValidUTF8(subject[:maxAuditText], "") + "…"
	}
	if err := v.audit(ctx, reason, subject); err != nil {
		return nil, err
	}
	r.options.revealed = true
	return access.WithReveal(ctx), nil
}

// identifiers describes the fields of a request that say which instances it is about. It leaves out all others, since
// even a filter can hold a sensitive value.
func identifiers(request protoreflect.Message, response protoreflect.MessageDescriptor) string {
	var text strings.Builder
	for i := range request.Descriptor().Fields().Len() {
		fd := request.Descriptor().Fields().Get(i)
		// In the request of a crud method, the key has the same name as in the instance.
		isKey := fd.Name() == access.KeyName(response)
		switch name := fd.Name(); {
		case !request.Has(fd):
		case fd.Message() == response && !fd.IsList():
			text.WriteString(identifiers(request.Get(fd).Message(), response))
		case fd.IsList() && name == "keys":
			for j := range request.Get(fd).List().Len() {
				fmt.Fprintf(&text, " %q", request.Get(fd).List().Get(j).String())
			}
		case isKey, name == "concern", name == "key", response.ParentFile().Package() == "rkcy.admin.v1" && name == "id":
			fmt.Fprintf(&text, " %q", request.Get(fd).String())
		}
	}
	return text.String()
}

// errRevealInStream is the error for a stream with the header RevealKey, whose one audit entry would cover all future
// values.
func errRevealInStream() error {
	return txn.Errorf(errcode.InvalidArgument, "a stream always masks sensitive fields; send %s with a read or a list", RevealKey)
}

// skipMasks changes the request of a client that gets its instances masked. If the client writes one back, no mask replaces a
// value.
func (r *RequestCtx) skipMasks(request proto.Message) error {
	m := r.Target
	// The header suffices, because a call whose reveal is refused submits nothing.
	if m.sensitiveCrud != rkcyv1.Crud_UPDATE || !r.masksWith(len(r.option(RevealKey)) > 0) {
		return nil
	}
	paths, err := access.UnmaskedPaths(request.ProtoReflect().Get(m.Mask.Resource).Message().Interface(), m.Mask.Paths(request))
	if err == nil {
		m.Mask.Replace(request, paths)
	}
	return err
}
