// Package sensitive hides the values of fields that are marked as sensitive, for logs and other output
// that people read.
package sensitive
