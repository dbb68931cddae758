package edge

import (
	"context"
	"hash/fnv"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Names of metadata, and of headers of envelopes; on HTTP, headers of the same
// names.
const (
	// ETagKey tells the version of the instance that a request was about.
	ETagKey = "etag"
	// IfMatchKey makes a request be refused unless the instance has the version of
	// one of the tags, or exists at all with *.
	IfMatchKey = "if-match"
	// IfNoneMatchKey makes a request that changes something be refused if the
	// instance has the version of one of the tags, or exists at all with *. The
	// answer to a read is left out if it is the one that a tag is of.
	IfNoneMatchKey = "if-none-match"
)

// tags is the value of If-Match or If-None-Match.
type tags struct {
	any  bool // *
	list []string
}

// An entity tag is a version in quotes, e.g. "3". That of an answer to a read has
// a hash of the answer behind it, "3-5a0c…": an answer may tell more than the
// instance, which has its version still when that changes.
func makeTag(version uint64, read bool, answer proto.Message) (string, error) {
	text := strconv.FormatUint(version, 10)
	if read {
		raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(answer)
		if err != nil {
			return "", err
		}
		h := fnv.New64a()
		_, _ = h.Write(raw)
		text += "-" + strconv.FormatUint(h.Sum64(), 16)
	}
	return `"` + text + `"`, nil
}

// versionIn returns the version in a tag of ours. Weak tags have none, since
// If-Match compares strongly.
func versionIn(tag string) (uint64, bool) {
	text, quoted := strings.CutPrefix(tag, `"`)
	if !quoted {
		return 0, false
	}
	text, _, _ = strings.Cut(strings.TrimSuffix(text, `"`), "-")
	v, err := strconv.ParseUint(text, 10, 64)
	return v, err == nil && v > 0
}

// parseTags reads the value of a header; nil if there is none.
func parseTags(name string, values []string) (*tags, error) {
	if len(values) == 0 {
		return nil, nil //nolint:nilnil // no header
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
	case n > txnplan.MaxPreconditionVersions:
		return nil, txn.Errorf(errcode.InvalidArgument, "%s has %d tags; at most %d are allowed", name, n, txnplan.MaxPreconditionVersions)
	}
	return out, nil
}

func badTags(name, text string) error {
	return txn.Errorf(errcode.InvalidArgument, `%s %q is not valid; it is *, or tags in quotes with commas between, like "3"`, name, text)
}

// versions returns those of the tags that are ours.
func (t *tags) versions() (out []uint64) {
	for _, tag := range t.list {
		if v, ok := versionIn(tag); ok {
			out = append(out, v)
		}
	}
	return out
}

// names reports whether a tag is one of the list, as If-None-Match compares.
func (t *tags) names(tag string) bool {
	return t.any || slices.ContainsFunc(t.list, func(one string) bool { return strings.TrimPrefix(one, "W/") == tag })
}

// condition returns what is required of the instance that a transaction is about,
// nil if nothing.
func (o *requestOptions) condition(read bool) (*txn.Precondition, error) {
	p := &txn.Precondition{}
	switch {
	case o.match == nil:
	case o.match.any:
		p.Exists = true
	default:
		if p.Versions = o.match.versions(); len(p.Versions) == 0 {
			return nil, txn.Errorf(errcode.FailedPrecondition, "no tag of %s is one that If-Match can find here: those of this edge are like \"3\", and not weak; nothing was done",
				strings.Join(o.match.list, ", ")).With(errdetail.Precondition, IfMatchKey)
		}
	}
	switch {
	case o.none == nil || read: // a read is looked at when its answer is there
	case o.none.any:
		p.Absent = true
	default:
		p.OtherThan = o.none.versions()
	}
	if len(p.GetVersions()) == 0 && len(p.GetOtherThan()) == 0 && !p.GetExists() && !p.GetAbsent() {
		return nil, nil //nolint:nilnil // nothing is required
	}
	return p, nil
}

// require lets the conditions of a request be part of its transaction: of every
// one that only reads, and the first that may write.
func (o *requestOptions) require(b *txn.Builder) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	read := b.ReadOnly()
	if o.match == nil && o.none == nil || o.required {
		return nil
	}
	p, err := o.condition(read)
	if err != nil {
		return err
	}
	if p != nil {
		b.Require(p)
	}
	o.required = !read
	return nil
}

// remember keeps which version the instance has that a transaction was about.
func (o *requestOptions) remember(b *txn.Builder, r *txn.Result) {
	if v := r.SubjectVersion(b); v > 0 {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.version, o.read = v, b.ReadOnly()
	}
}

// tag tells the client the version, and refuses an answer that it has.
func (o *requestOptions) tag(ctx context.Context, answer proto.Message) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.version == 0 {
		return nil
	}
	tag, err := makeTag(o.version, o.read, answer)
	if err != nil {
		return err
	}
	setHeader(ctx, ETagKey, tag)
	if o.read && o.none != nil && o.none.names(tag) {
		return newStatus(codes.FailedPrecondition, errreason.NotModified, map[string]string{ETagKey: tag},
			"not modified: the answer is the one of %s", tag).Err()
	}
	return nil
}

// cachePolicy lets clients keep an answer that has a tag, and ask whether it is
// still the one.
const cachePolicy = "private, no-cache"
