package auth

import (
	"regexp"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// permissionSeparator precedes each permission. A mistyped role therefore never passes for a permission.
const permissionSeparator = "+"

var permissionName = regexp.MustCompile(`^[a-z][a-z0-9_.-]{0,62}$`)

// CheckPermission returns an error unless name is valid for a permission.
func CheckPermission(name string) error {
	if permissionName.MatchString(name) {
		return nil
	}
	return txn.Errorf(errcode.InvalidArgument,
		"%.100q is not valid for a permission; use 1 to 63 lower-case letters, digits, dots, hyphens and underscores, a letter first", name)
}

// ParseGrant parses a role that any number of permissions follow, as in "viewer+refund+ban". It returns the permissions in
// the form of Principal.Permissions.
func ParseGrant(text string) (_ Role, permissions string, _ error) {
	names := strings.Split(text, permissionSeparator)
	role, err := ParseRole(names[0])
	if err != nil {
		return None, "", txn.Errorf(errcode.InvalidArgument, "%w. A permission follows a role, as in viewer+refund", err)
	}
	for _, name := range names[1:] {
		if err := CheckPermission(name); err != nil {
			return None, "", err
		}
	}
	return role, joinPermissions(names[1:]), nil
}

// joinPermissions returns the union of values of Principal.Permissions. Equal sets have equal texts.
func joinPermissions(sets []string) string {
	names := strings.Split(strings.Join(sets, permissionSeparator), permissionSeparator)
	names = slices.DeleteFunc(names, func(name string) bool { return name == "" })
	slices.Sort(names)
	return strings.Join(slices.Compact(names), permissionSeparator)
}

// Grant returns the role and the permissions of p in the form that ParseGrant reads.
func (p Principal) Grant() string {
	if p.Permissions == "" {
		return p.Role.String()
	}
	return p.Role.String() + permissionSeparator + p.Permissions
}

// HasPermission reports whether p has a permission. An end user has none, and an admin has all. So have schedules and sources,
// which can call only the method that the platform file names.
func (p Principal) HasPermission(name string) bool {
	switch {
	case p.EndUser():
		return false
	case p.Role == Admin, p.Kind == KindSchedule, p.Kind == KindSource:
		return true
	}
	return name != "" && slices.Contains(strings.Split(p.Permissions, permissionSeparator), name)
}
