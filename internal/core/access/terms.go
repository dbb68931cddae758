package access

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
)

// Terms returns the form in which a platform publishes the rule of a message: what it grants to end users, each with a
// plus sign, and what it withholds, each with a minus sign. Fields are named by number, so they can be renamed. The
// result is never empty.
func (r *Rule) Terms(message protoreflect.MessageDescriptor) (terms []string) {
	add := func(applies bool, term string) {
		if applies {
			terms = append(terms, term)
		}
	}
	add(!r.Declared(), hidden)
	add(r.Public, "+public")
	add(r.Anonymous, "+anonymous")
	// The tenant or the predicate takes the owner's place. Without this term, removing the last owner would look stricter.
	add(r.Declared() && !r.Public && len(r.Owner) == 0, "+unowned")
	add(r.Custom, "-custom")
	if m := r.Members; m != nil { // another column for the tenant, or another field for the role, makes other users members
		members := fmt.Sprintf("%s.%d.%d", m.Concern, m.Tenant.Part+1, m.Role.Number())
		add(r.Tenant != nil, "-members:"+members)
		for _, role := range r.readers {
			add(true, fmt.Sprintf("+readers:%d.%d:%s:%s", r.TenantColumn.Field.Number(), r.TenantColumn.Part+1, members, role))
		}
	}
	for kind, roles := range map[string][]string{"roles": r.roles, "write_roles": r.writeRoles} {
		add(len(roles) > 0, "-"+kind)
		for _, role := range roles {
			add(true, "+"+kind+":"+role)
		}
	}
	for i := range message.Fields().Len() {
		fd := message.Fields().Get(i)
		add(slices.Contains(r.Owner, fd), fmt.Sprint("+owner:", fd.Number()))
		add(r.Tenant == fd && r.TenantColumn.Parts == 0, fmt.Sprint("-tenant:", fd.Number()))
		add(r.Tenant == fd && r.TenantColumn.Parts > 0, fmt.Sprintf("-tenant:%d.%d", fd.Number(), r.TenantColumn.Part+1))
		add(slices.Contains(r.Private, fd), fmt.Sprint("-private:", fd.Number()))
		add(slices.Contains(r.partlyPrivate, fd) && holds(fd, sensitive.Field), fmt.Sprint("-sensitive:", fd.Number()))
		add(r.writable != nil && !slices.Contains(r.writable, fd), fmt.Sprint("-writable:", fd.Number()))
	}
	slices.Sort(terms)
	return terms
}

// hidden is the only term of a Concern without a rule.
const hidden = "-all"

// Looser returns the terms by which a rule allows end users more than another one. If message is not nil, it is the
// first rule's, and the fields that it lacks do not count as exposed, because a program never shows or changes those.
func Looser(terms, than []string, message protoreflect.MessageDescriptor) (by []string) {
	// Terms never returns an empty list, so that is a rule that was not published, and cannot be compared.
	if len(terms) == 0 || len(than) == 0 || slices.Contains(terms, hidden) {
		return nil
	}
	// A rule is looser by each grant that it adds, and by each restriction that it drops.
	for _, term := range terms {
		kind, _, _ := strings.Cut(term[1:], ":")
		allRoles := strings.HasSuffix(kind, "roles") && !slices.Contains(than, "-"+kind) // the other rule grants it to every role
		if strings.HasPrefix(term, "+") && !slices.Contains(than, term) && !allRoles {
			by = append(by, term)
		}
	}
	for _, term := range than {
		_, field, _ := strings.Cut(term, ":")
		number, _ := strconv.ParseInt(field, 10, 32)
		absent := message != nil && WithholdsField(term) && message.Fields().ByNumber(protoreflect.FieldNumber(number)) == nil
		covered := strings.HasPrefix(term, "-sensitive:") && slices.Contains(terms, "-private:"+field)
		if strings.HasPrefix(term, "-") && !slices.Contains(terms, term) && !absent && !covered {
			by = append(by, term)
		}
	}
	return by
}

// WithholdsField reports whether a term keeps end users from seeing or from writing one field.
func WithholdsField(term string) bool {
	kind, _, _ := strings.Cut(term, ":")
	return kind == "-private" || kind == "-sensitive" || kind == "-writable"
}
