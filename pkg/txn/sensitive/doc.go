// Package sensitive masks the values of fields marked as sensitive, for logs and other
// human-readable output.
//
//	safe, err := sensitive.Masked(customer)
//	slog.Info("signed up", "customer", safe) // a sensitive field shows as (masked)
//
// A field is sensitive if it has the option (rkcy.v1.field).sensitive or debug_redact, or if it is a [Password]. The
// platform masks such fields in its own output, so an application needs this package only for the messages that it logs itself.
package sensitive
