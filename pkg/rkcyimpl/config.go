package rkcyimpl

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
)

// ConfigOf returns a copy of an instance of a config Concern, and whether it exists. It panics if M
// is the wrong type.
func ConfigOf[M proto.Message](ctx concern.Context, name, key string) (m M, ok bool) {
	found, ok := handlerctx.Context(ctx).Inputs().ReadConfig().Get(name, key)
	if !ok {
		return m, false
	}
	if m, ok = codec.Clone(found).(M); !ok {
		panic(fmt.Sprintf("config Concern %s has instances of type %T, not %T", name, found, m))
	}
	return m, true
}

// ConfigConcern describes a config Concern. Applications know it as platform.ConfigConcern.
type ConfigConcern struct {
	// Name follows the same rules as Concern.Name.
	Name string
	// New returns an empty instance.
	New func() proto.Message
	// KeyOf returns the key of an instance.
	KeyOf func(proto.Message) string
	// Validate, if set, checks each instance before it is published.
	Validate func(proto.Message) error
}
