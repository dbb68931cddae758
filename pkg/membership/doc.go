// Package membership lets end users found organizations, invite others, change roles and leave. It works on the
// application's own Concerns, and the application's transaction functions call it. See docs/guide/members.md.
//
// An organization always keeps an admin, and nobody joins without a valid invitation from a current admin. The methods
// check the caller themselves, so a function can pass them what a request says.
package membership
