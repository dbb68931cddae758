package concerntest

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Put stores instances directly, without running any validation. It also reserves their unique
// values and indexes them. Use it only for setup: it fails for an instance that a
// transaction has already visited.
func (r *Runner) Put(instances ...proto.Message) {
	r.t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range instances {
		r.put(m)
	}
}

func (r *Runner) put(m proto.Message) {
	r.t.Helper()
	name := m.ProtoReflect().Descriptor().FullName()
	d := r.definition(func(d platform.Concern) bool { return d.New().ProtoReflect().Descriptor().FullName() == name },
		"of type "+string(name))
	key := d.KeyOf(m)
	for _, x := range d.Indexes {
		if old := r.memory.Instance(d.Name, key); old.GetVersion() > 0 {
			r.editList(x, key, r.message(d.Name, old), indextree.List.Remove)
		}
		r.editList(x, key, m, indextree.List.Insert)
	}
	r.store(d.Name, key, &rkcyv1.Instance{Value: r.marshal(m), Version: 1})
	for _, u := range d.Unique {
		if value := u.Value(m); value != "" {
			r.store(u.Index, value, &rkcyv1.Instance{Value: r.marshal(&rkcyv1.UniqueEntry{Value: value, Owner: key}), Version: 1})
		}
	}
}

// editList inserts or removes the entry of an instance in a secondary index.
func (r *Runner) editList(
	x rkcyimpl.Index, key string, m proto.Message, edit func(indextree.List, indextree.Entry) ([]indextree.Page, error),
) {
	r.t.Helper()
	value, order := datamodel.IndexPosition(&x, m)
	if value == "" {
		return
	}
	list := indextree.List{Root: indextree.RootKey(value), Read: func(key string) ([]byte, error) {
		page := &rkcyv1.IndexPage{}
		err := proto.Unmarshal(r.memory.Instance(x.Name, key).GetValue(), page)
		return page.GetEntries(), err
	}}
	pages, err := edit(list, indextree.Entry{Order: order, Key: []byte(key)})
	if err != nil {
		r.t.Fatal(err)
	}
	for _, p := range pages {
		page := &rkcyv1.Instance{}
		if p.Content != nil {
			page.Value, page.Version = r.marshal(&rkcyv1.IndexPage{Value: p.Key, Entries: p.Content}), 1
		}
		r.store(x.Name, p.Key, page)
	}
}

func (r *Runner) store(name, key string, i *rkcyv1.Instance) {
	r.t.Helper()
	if err := r.memory.Put(name, key, i); err != nil {
		r.t.Fatal(err)
	}
}

func (r *Runner) marshal(m proto.Message) []byte {
	r.t.Helper()
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		r.t.Fatal(err)
	}
	return raw
}
