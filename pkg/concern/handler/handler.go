package handler

import (
	"fmt"
	"reflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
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

// AsCaller returns a Tx that makes every call with the rights of the caller; see txn.TypedStep.AsCaller.
func AsCaller(tx txn.Tx) txn.Tx { return asCaller{tx} }

type asCaller struct{ txn.Tx }

func (t asCaller) Call(s txn.Step) txn.RawFuture {
	s.AsCaller = s.Command != txn.CommandLookup // concern.Lookup reveals only the result of the read that follows
	return t.Tx.Call(s)
}
