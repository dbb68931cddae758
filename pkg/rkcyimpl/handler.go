package rkcyimpl

import (
	"fmt"
	"reflect"
)

// Optional returns h as V, a single-method interface that handlers may choose to implement. It
// panics if h has a method of that name but does not implement V, because the signature differs or
// the method needs a pointer receiver. Such a method would otherwise be silently ignored.
func Optional[V any](h any) (v V, ok bool) {
	if h == nil {
		return v, false
	}
	if v, ok = h.(V); ok {
		return v, true
	}
	want, have := reflect.TypeFor[V](), reflect.TypeOf(h)
	name := want.Method(0).Name
	if m, found := have.MethodByName(name); found {
		panic(fmt.Sprintf("handler %v: method %s is %v, where %v is needed (without the receiver)",
			have, name, m.Type, want.Method(0).Type))
	}
	if _, found := reflect.PointerTo(have).MethodByName(name); found {
		panic(fmt.Sprintf("handler %v: method %s has a pointer receiver; pass a *%v", have, name, have))
	}
	return v, false
}
