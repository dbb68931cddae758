package admin

import (
	"context"
	"errors"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// instanceAPI shows instances as the databases and the change feed have them. It changes nothing.
type instanceAPI struct {
	*Config
	catalog catalog
	feed    changeFeed
	// transactions provides the locks and waiters of an instance.
	transactions *transactionAPI
}

// ListInstances implements adminv1.PlatformServiceServer.
func (s *instanceAPI) ListInstances(ctx context.Context, in *adminv1.ListInstancesRequest) (*adminv1.ListInstancesResponse, error) {
	if _, err := s.catalog.concern(in.GetConcern()); err != nil {
		return nil, err
	}
	if s.List == nil {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"listing instances requires the primary database, whose address is not configured in this process")
	}
	if s.Types.revealed { // the filter and the order may then use sensitive fields
		ctx = access.WithReveal(ctx)
	}
	var instances []*adminv1.ListedInstance
	out, err := s.List(ctx, in, func(key string, i *rkcyv1.Instance) {
		value := s.Types.For(ctx).Value(in.GetConcern(), i)
		if m, ok := value.(map[string]any); ok && m["value"] != nil { // omit the version
			value = m["value"]
		}
		instances = append(instances, &adminv1.ListedInstance{Key: key, Version: i.GetVersion(), Instance: Tree(value)})
	})
	if err != nil {
		return nil, err
	}
	out.Instances = instances
	if empty := s.Types.instance(in.GetConcern()); out.GetTable() != nil && empty != nil {
		out.Table.Fields = declaredFields(empty.ProtoReflect().Descriptor(), "")
	}
	return out, nil
}

// declaredFields returns the value of InstanceTable.fields. prefix is empty, except for the fields of a nested message.
func declaredFields(d protoreflect.MessageDescriptor, prefix string) (out []*adminv1.InstanceField) {
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		path := prefix + string(f.Name())
		out = append(out, &adminv1.InstanceField{Path: path, Numeric: isNumeric(f)})
		if prefix == "" && f.Message() != nil && f.Cardinality() != protoreflect.Repeated {
			out = append(out, declaredFields(f.Message(), path+".")...)
		}
	}
	return out
}

func isNumeric(f protoreflect.FieldDescriptor) bool {
	if f.IsMap() {
		f = f.MapValue()
	}
	switch f.Kind() {
	case protoreflect.BoolKind, protoreflect.EnumKind, protoreflect.StringKind, protoreflect.BytesKind,
		protoreflect.MessageKind, protoreflect.GroupKind:
		return false
	default:
		return true
	}
}

// ShowInstance implements adminv1.PlatformServiceServer.
func (s *instanceAPI) ShowInstance(ctx context.Context, in *adminv1.ShowInstanceRequest) (*adminv1.InstanceView, error) {
	concern, key := in.GetConcern(), in.GetKey()
	if err := s.catalog.checkInstance(concern, key); err != nil {
		return nil, err
	}
	// Read the applied offset first, then the database rows, and then the storage topic from that
	// offset. This order guarantees that no change is missed: each one is either in the row or in
	// the part of the topic that is read.
	from, err := s.feed.appliedOffset(ctx, concern, key)
	if err != nil {
		return nil, err
	}
	out := &adminv1.InstanceView{Concern: concern, Key: key}
	var primary *rkcyv1.Instance
	known, rows := false, make([]*rkcyv1.Instance, len(s.Databases))
	for i, d := range s.Databases {
		own := &adminv1.DatabaseRow{Target: d.Target}
		found, err := d.Load(ctx, concern, key)
		if err != nil {
			own.Error = err.Error()
		} else {
			rows[i] = found
			own.Version, own.Row = found.GetVersion(), Tree(s.Types.For(ctx).Value(concern, found))
			if d.Primary {
				primary, known = found, true
			}
		}
		out.Databases = append(out.Databases, own)
	}
	if !known {
		from = kafka.OffsetBeginning
	}
	change, err := s.feed.lastChange(ctx, concern, key, from)
	if err == nil && change.offset < 0 && from != kafka.OffsetBeginning {
		// There is no change after the applied offset, so the database has applied the last one. Search
		// the recent changes for it anyway, because another program may have edited the row since.
		change, err = s.feed.recent().lastChange(ctx, concern, key, kafka.OffsetBeginning)
	}
	if err != nil {
		return nil, err
	}
	out.Partition, out.Offset, out.TxnId = change.partition, change.offset, change.txnID
	committed := primary
	switch {
	case change.offset >= 0:
		committed, out.Source = change.instance, "feed"
	case committed != nil:
		out.Source = "database"
	}
	value := s.Types.For(ctx).Value(concern, committed)
	out.Committed, out.Version = Tree(value), committed.GetVersion()
	for i, d := range out.GetDatabases() {
		if d.GetError() == "" && !s.Matches(concern, key, committed, rows[i]) {
			row := s.Types.For(ctx).Value(concern, rows[i])
			d.Differs, d.ChangedMasks = differences(value, row)
		}
	}
	waiting, err := s.transactions.withCalls(ctx, &adminv1.ListTransactionsRequest{Concern: concern, Key: key}, DefaultPage, false)
	if err != nil && !errors.Is(err, errNoCalls) { // out.Databases shows that the database cannot be read
		return nil, err
	}
	for _, w := range waiting {
		if w.GetState() == logreader.StatePrepared {
			out.Holders = append(out.Holders, w)
		} else {
			out.Queue = append(out.Queue, w)
		}
	}
	switch nothing := committed == nil && len(waiting) == 0 && change.offset < 0; {
	case nothing && !known:
		return nil, txn.Errorf(errcode.Unavailable,
			"%s %q was not found in the recent changes, and the primary database is unavailable to this process", concern, key)
	case nothing:
		return nil, txn.Errorf(errcode.NotFound, "%s %q does not exist", concern, key)
	}
	return out, nil
}
