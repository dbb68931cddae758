package history

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Loader loads instances from the primary storage target.
type Loader interface {
	Load(ctx context.Context, concern string, keys []string) (map[string]*rkcyv1.Instance, error)
}

// KeyExpander expands the key of a search to the instances that it may refer to. A search for a user name, for example,
// should also find the transactions of that user's characters. It is safe for concurrent use if its Database is.
type KeyExpander struct {
	// Concerns lists all Concerns, including the index Concerns.
	Concerns []rkcyimpl.Concern
	Database Loader
}

// Expand returns the instances that key may refer to: the instance with that key in each Concern
// and, if key is the value of a unique field, the instance that has this value and its children. If
// a Concern is named in the "only" argument, the result is limited to that Concern.
func (x KeyExpander) Expand(ctx context.Context, only, key string) (out []Instance, err error) {
	add := func(concern string, keys ...string) {
		for _, key := range keys {
			if i := (Instance{Concern: concern, Key: key}); (only == "" || only == concern) && !slices.Contains(out, i) {
				out = append(out, i)
			}
		}
	}
	for _, c := range x.Concerns {
		add(c.Name, key)
	}
	for _, c := range x.Concerns {
		for _, u := range c.Unique {
			found, err := x.Database.Load(ctx, u.Index, []string{key, concern.Normalize(key)})
			if err != nil {
				return nil, err
			}
			for value, instance := range found {
				entry := &rkcyv1.UniqueEntry{}
				if err := proto.Unmarshal(instance.GetValue(), entry); err != nil {
					return nil, err
				}
				add(u.Index, value)
				add(c.Name, entry.GetOwner())
				if err := x.addChildren(ctx, c, entry.GetOwner(), add); err != nil {
					return nil, err
				}
			}
		}
	}
	return out, nil
}

// maxChildren limits the children of one parent that each relation adds to a search.
const maxChildren = 500

// addChildren calls add with the instances that refer to a parent.
func (x KeyExpander) addChildren(
	ctx context.Context, parent rkcyimpl.Concern, key string, add func(concern string, keys ...string),
) error {
	for _, index := range x.Concerns {
		if !slices.Contains(parent.ReferencedBy, index.Name) {
			continue
		}
		list := indextree.List{Root: indextree.RootKey(key), Read: func(key string) ([]byte, error) {
			found, err := x.Database.Load(ctx, index.Name, []string{key})
			page := &rkcyv1.IndexPage{}
			if err == nil {
				err = proto.Unmarshal(found[key].GetValue(), page)
			}
			return page.GetEntries(), err
		}}
		n, err := list.Len()
		if err != nil {
			return err
		}
		children, err := list.Slice(0, min(n, maxChildren))
		if err != nil && txn.CodeOf(err) != errcode.DataLoss { // the pages are not from one snapshot, so they may not match
			return err
		}
		for _, child := range children {
			add(index.IndexOf.Name, string(child.Key))
		}
	}
	return nil
}
