// Package handler helps generated code build a concern.Definition from a handler. Applications do
// not call it directly.
//
//	if v, ok := handler.Optional[interface {
//		ValidateCreate(concern.Context, *Account) error
//	}](h); ok {
//		d.ValidateCreate = …
//	}
//
// It imports no other package of the platform.
package handler
