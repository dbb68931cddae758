package dispatch

import (
	"hash/fnv"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Conditional requests use these names as gRPC metadata keys, envelope headers and HTTP headers.
// Package edge documents the exported ones.
const (
	ETagKey        = "etag"
	IfMatchKey     = "if-match"
	IfNoneMatchKey = "if-none-match"
)

// tags is a parsed If-Match or If-None-Match header.
type tags struct {
	any  bool // the header is "*"
	list []string
}

// makeTag returns an entity tag: the version in quotes, such as "3". If read is not nil, it is the response to a
// read, whose hash is appended, as in "3-5a0c…", because the response may include other data that changes while
// the instance's version stays the same. Version 0 has no tag.
func makeTag(version uint64, read proto.Message) (string, error) {
	if version == 0 {
		return "", nil
	}
	text := strconv.FormatUint(version, 10)
	if read != nil {
		raw, err := codec.Marshal(read)
		if err != nil {
			return "", err
		}
		h := fnv.New64a()
		_, _ = h.Write(raw)
		text += "-" + strconv.FormatUint(h.Sum64(), 16)
	}
	return `"` + text + `"`, nil
}

// setTag sets the ETag header, unless tag is "". It returns a "not modified" error if that of a read matches If-None-Match.
func (r *RequestCtx) setTag(tag string, isRead bool) error {
	if tag == "" {
		return nil
	}
	r.setHeader(ETagKey, tag)
	if isRead && r.options.ifNoneMatch != nil && r.options.ifNoneMatch.names(tag) {
		return rpcstatus.New(codes.FailedPrecondition, errreason.NotModified, map[string]string{ETagKey: tag},
			"not modified: the response matches the tag %s", tag).Err()
	}
	return nil
}

// versionIn returns the version in a tag created by makeTag. It rejects weak tags, because If-Match
// uses strong comparison.
func versionIn(tag string) (uint64, bool) {
	text, quoted := strings.CutPrefix(tag, `"`)
	if !quoted {
		return 0, false
	}
	text, _, _ = strings.Cut(strings.TrimSuffix(text, `"`), "-")
	v, err := strconv.ParseUint(text, 10, 64)
	return v, err == nil && v > 0
}

// parseTags parses an If-Match or If-None-Match header. It returns nil if the header is absent.
func parseTags(name string, values []string) (*tags, error) {
	if len(values) == 0 {
		return nil, nil // nil means that the header is absent
	}
	text := strings.TrimSpace(strings.Join(values, ","))
	if text == "*" {
		return &tags{any: true}, nil
	}
	out := &tags{}
	for rest := text; ; {
		rest = strings.TrimLeft(rest, " \t,")
		if rest == "" {
			break
		}
		weak, opaque := "", rest
		if w, ok := strings.CutPrefix(rest, "W/"); ok {
			weak, opaque = "W/", w
		}
		if !strings.HasPrefix(opaque, `"`) {
			return nil, badTags(name, text)
		}
		end := strings.IndexByte(opaque[1:], '"') + 2
		if end < 2 || strings.Trim(opaque[end:], " \t") != "" && !strings.HasPrefix(strings.TrimLeft(opaque[end:], " \t"), ",") {
			return nil, badTags(name, text)
		}
		out.list = append(out.list, weak+opaque[:end])
		rest = opaque[end:]
	}
	switch n := len(out.list); {
	case n == 0:
		return nil, badTags(name, text)
	case n > txnlimit.MaxPreconditionVersions:
		return nil, txn.Errorf(errcode.InvalidArgument, "%s has %d tags; at most %d are allowed", name, n, txnlimit.MaxPreconditionVersions)
	}
	return out, nil
}

func badTags(name, text string) error {
	return txn.Errorf(errcode.InvalidArgument, // %q would make a tag without quotes look as if it had them
		`%s %#q is not valid; use * or a comma-separated list of quoted tags, like "3"`, name, text)
}

// versions returns the versions in the tags, skipping tags that makeTag cannot have created.
func (t *tags) versions() (out []uint64) {
	for _, tag := range t.list {
		if v, ok := versionIn(tag); ok {
			out = append(out, v)
		}
	}
	return out
}

// names reports whether the header is "*" or lists the given entity tag. It ignores a W/ prefix, because
// If-None-Match uses weak comparison.
func (t *tags) names(tag string) bool {
	return t.any || slices.ContainsFunc(t.list, func(one string) bool { return strings.TrimPrefix(one, "W/") == tag })
}

// condition converts the request's conditional headers to a precondition on the transaction's
// subject, the instance that the request addresses (see txn.Tx.About). It returns nil if the
// headers require no precondition.
func (o *requestOptions) condition(read bool) (*txn.Precondition, error) {
	p := &txn.Precondition{}
	switch {
	case o.ifMatch == nil:
	case o.ifMatch.any:
		p.Exists = true
	default:
		p.Versions = o.ifMatch.versions()
		if len(p.Versions) == 0 {
			return nil, txn.Errorf(errcode.FailedPrecondition,
				"If-Match %s can never match: this edge's tags look like \"3\" and are never weak; nothing was done",
				strings.Join(o.ifMatch.list, ", ")).With(errdetail.Precondition, IfMatchKey)
		}
	}
	switch {
	case o.ifNoneMatch == nil || read: // for a read, setTag checks If-None-Match against the response instead
	case o.ifNoneMatch.any:
		p.Absent = true
	default:
		p.OtherThan = o.ifNoneMatch.versions()
	}
	if len(p.GetVersions()) == 0 && len(p.GetOtherThan()) == 0 && !p.GetExists() && !p.GetAbsent() {
		return nil, nil // nil means no precondition
	}
	return p, nil
}

// require adds the precondition in the request's If-Match and If-None-Match headers to a step.
func (o *requestOptions) require(step *txn.Step) error {
	if o.ifMatch == nil && o.ifNoneMatch == nil {
		return nil
	}
	if o.effects.committed.Load() { // the request's own write may have changed the version that the headers name
		return nil
	}
	p, err := o.condition(step.ReadOnly())
	if err != nil || p == nil {
		return err
	}
	if step.Precondition != nil {
		return txn.Errorf(errcode.InvalidArgument, "%s has a precondition of its own, so the request cannot have another", step)
	}
	step.Precondition = p
	return nil
}

// subject returns the version of the instance that the last transaction has addressed, or 0, and whether that only read.
func (o *requestOptions) subject() (version uint64, isRead bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.version, o.read
}

// CachePolicy lets clients cache a response that has an ETag, but makes them revalidate it.
const CachePolicy = "private, no-cache"
