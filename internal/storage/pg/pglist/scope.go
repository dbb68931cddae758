package pglist

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// refillRows is the number of rows that each further query reads to fill a page.
	refillRows = 500
	// minRefills and maxRefills bound the number of such queries for one page. The limit is random, so that a short
	// page does not reveal the exact number of invisible rows that match a filter.
	minRefills, maxRefills = 10, 20
	// tokenBlock is the multiple to which a sealed page token is padded, to hide the length of the values in it.
	tokenBlock = 128
)

// scope describes how a list is restricted to the rows that an end user may see. It is zero for other callers.
type scope struct {
	// level is the lowest level at which an instance is listed.
	level access.Level
	// owners lists the owner fields of which the SQL condition requires one to match.
	owners []field
	// inexact is true if the SQL condition also selects invisible rows, so a page may take several queries.
	inexact bool
}

// restrict sets q.scope, and returns the SQL condition for the rows that the end user c may see. Call it after
// parsing the filter and the sort order. The condition only makes the list efficient: visible checks every row.
func (q *Query) restrict(rules *access.Rules, c txn.Caller) (string, error) {
	rule := rules.Concern(q.Mapping.Concern)
	q.scope = scope{level: access.Shared, inexact: rule.Custom}
	// End users see nothing of a Concern without a rule.
	if !rule.Declared() {
		return "false", nil
	}
	if err := q.checkPrivate(rule, rules.NestingFields(q.Mapping.Concern), c); err != nil {
		return "", err
	}
	var tenant string
	if rule.HasListScope(c) {
		column, value := rule.ListScope(c)
		if at, ok := q.ruleField(column.Name); ok {
			tenant, q.filter.equal = q.matches(at, value), append(q.filter.equal, at)
		}
	}
	if !rule.OwnersOnly(c) || rule.ListsOwnMemberships(c) {
		return tenant, nil
	}
	var owners []field
	for _, fd := range rule.Owner {
		at, ok := q.ruleField(string(fd.Name()))
		if !ok {
			// Matching only the other owner fields would omit visible rows. ruleField has marked the scope as inexact.
			return tenant, nil
		}
		owners = append(owners, at)
	}
	terms := make([]string, len(owners))
	for i, at := range owners {
		terms[i] = q.matches(at, c.Name)
	}
	q.scope.owners = owners
	return and(tenant, "("+strings.Join(terms, " OR ")+")"), nil
}

// checkPrivate limits a list that filters or sorts by a private field to the instances that c sees in full, because
// the presence and position of any other instance would reveal that field. It returns an error if the list would
// then silently lack other users' instances, or if it uses one of the nesting fields, whose contents have other rules.
func (q *Query) checkPrivate(rule *access.Rule, nesting []protoreflect.FieldDescriptor, c txn.Caller) error {
	paths := map[string][]pgtype.Path{}
	for _, at := range q.filter.named {
		paths["filter"] = append(paths["filter"], at.Path)
	}
	for _, o := range q.Orders {
		paths["order_by"] = append(paths["order_by"], o.Path)
	}
	canOwn := len(rule.Owner) > 0 && !access.IsAnonymous(c)
	own := canOwn && slices.ContainsFunc(q.filter.equal, func(at field) bool { return at.literal == c.Name && within(at.Path, rule.Owner) })
	shared := rule.Public || rule.Tenant != nil && len(rule.Owner) == 0 || rule.IsReader(c.Role)
	for _, clause := range []string{"filter", "order_by"} {
		if i := slices.IndexFunc(paths[clause], func(p pgtype.Path) bool { return within(p, nesting) }); i >= 0 {
			return txn.Errorf(errcode.PermissionDenied, "%s: %s can hold instances that you may not see; use another field",
				clause, paths[clause][i].Name).
				With(errdetail.Field, clause)
		}
		i := slices.IndexFunc(paths[clause], func(p pgtype.Path) bool { return p.Field != nil && rule.IsPrivate(p.Name, p.Sensitive) })
		if i < 0 {
			continue
		}
		q.scope.level = access.Full
		if own || !shared {
			// The filter may also select the rows of a user whose name differs only in case, for example.
			q.scope.inexact = q.scope.inexact || shared
			continue
		}
		remedy := "use another field"
		if canOwn {
			remedy += fmt.Sprintf(", or list only your own instances with the filter %s = %q", rule.Owner[0].Name(), c.Name)
		}
		return txn.Errorf(errcode.PermissionDenied, "%s: %s is private; %s",
			clause, paths[clause][i].Name, remedy).With(errdetail.Field, clause)
	}
	return nil
}

// checkSensitive returns an error if the list filters or sorts by a sensitive field, whose value would show in the
// presence and the position of an instance, and in the page token.
func (q *Query) checkSensitive() error {
	refuse := func(clause, name string) error {
		return txn.Errorf(errcode.PermissionDenied,
			"%s: %s is sensitive, so only an admin who reveals it can filter or sort by it, unless its message has a secret",
			clause, name).With(errdetail.Field, clause)
	}
	for _, at := range q.filter.named {
		if at.Sensitive {
			return refuse("filter", at.Name)
		}
	}
	for _, o := range q.Orders {
		if o.Sensitive {
			return refuse("order_by", o.Name)
		}
	}
	return nil
}

// within reports whether p names one of the given top-level fields, or a field inside one.
func within(p pgtype.Path, fields []protoreflect.FieldDescriptor) bool {
	if p.Field == nil { // a key column that breaks ties
		return false
	}
	top, _, _ := strings.Cut(p.Name, ".")
	return slices.ContainsFunc(fields, func(fd protoreflect.FieldDescriptor) bool { return string(fd.Name()) == top })
}

// ruleField resolves a field, or a column of the key, that a rule names. ok is false if a field has no column of its own, as
// in a composite key.
func (q *Query) ruleField(name string) (at field, ok bool) {
	path, err := pgtype.PathOf(q.Mapping.New().ProtoReflect().Descriptor(), name)
	if err == nil {
		_, err = columnOf(q.Table, path)
	}
	if err != nil || path.Ordered() != nil {
		q.scope.inexact = true
		return at, false
	}
	return field{Path: path}, true
}

// matches returns the condition that an owner or tenant field has the given value.
func (q *Query) matches(at field, value string) string {
	text, err := at.Literal(value)
	if value == "" || err != nil { // no row can hold the value
		return "false"
	}
	// Other types have several spellings of one value, whereas the rule compares strings.
	if typ := pgtable.CastType(at.Type); typ != pgtype.Text && typ != "character varying" {
		q.scope.inexact = true
	}
	return q.filter.equals(at, q.filter.arg(text, at.Type))
}

// visible returns the page that an end user gets, given the rows that q has read. If the scope is inexact, it reads
// on until the page is full and a further instance is visible, so that the presence of a next page does not reveal
// invisible rows. If that takes too many queries, the page is short, and its token continues after the rows read.
func (q *Query) visible(ctx context.Context, db pgtable.Querier, in Request, rows *Page) (*Page, error) {
	page, size := &Page{}, 0
	for refills := minRefills + rand.N(maxRefills-minRefills+1); ; refills-- { //nolint:gosec // jitter needs no secure randomness
		for _, row := range rows.Instances {
			value, level, _ := access.View{Rules: in.Rules, Caller: in.Caller}.Stored(in.Concern, row.GetValue()) // it has no Resolve
			if level < q.scope.level {
				continue
			}
			if n := len(page.Instances); n == q.size || size > pageBytes {
				var err error
				page.Next, err = q.Token(page.Instances[n-1].sort)
				return page, err
			}
			row.Instance = &rkcyv1.Instance{Value: value, Version: row.GetVersion()}
			page.Instances, size = append(page.Instances, row), size+len(value)
		}
		page.Next = rows.Next
		if page.Next == "" || !q.scope.inexact || refills == 0 {
			return page, nil
		}
		in.PageToken, in.PageSize = rows.Next, refillRows
		next, err := Compile(q.Table, in)
		if err != nil {
			return nil, err
		}
		if rows, err = next.read(ctx, db, &pgx.Batch{}); err != nil {
			return nil, err
		}
	}
}

// sealToken encrypts the page token of an end user, because it may hold the key and sort values of an invisible row.
// It returns other tokens unchanged.
func sealToken(log *storageapi.Log, c txn.Caller, token string) (string, error) {
	if !c.EndUser || token == "" {
		return token, nil
	}
	aead, err := tokenCipher(log, c)
	if err != nil {
		return "", err
	}
	padded := token + strings.Repeat(" ", tokenBlock-len(token)%tokenBlock)
	//nolint:gosec // the cipher generates a random nonce
	return base64.RawURLEncoding.EncodeToString(aead.Seal(nil, nil, []byte(padded), nil)), nil
}

// openToken is the inverse of sealToken.
func openToken(log *storageapi.Log, c txn.Caller, token string) (string, error) {
	if !c.EndUser || token == "" {
		return token, nil
	}
	aead, err := tokenCipher(log, c)
	if err != nil {
		return "", err
	}
	raw, err := base64.RawURLEncoding.DecodeString(token)
	if err == nil {
		raw, err = aead.Open(nil, nil, raw, nil)
	}
	if err != nil {
		return "", errPageToken()
	}
	return strings.TrimRight(string(raw), " "), nil
}

// tokenCipher returns the cipher for the page tokens of c. Its key is derived from the ID of the log, which is random,
// the same at every edge, and never shown to end users. log is nil until Target.Bind is called.
func tokenCipher(log *storageapi.Log, c txn.Caller) (cipher.AEAD, error) {
	if log == nil {
		return nil, txn.Errorf(errcode.Unavailable, "the edge is starting; try again")
	}
	key := sha256.Sum256(fmt.Appendf(nil, "page token %q %q %q", log.ID, c.ID, c.Tenant))
	block, err := aes.NewCipher(key[:])
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}
