// Package sensitive masks the values of fields marked as sensitive, for logs and other
// human-readable output.
package sensitive
