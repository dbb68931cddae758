package pgwrite

import (
	"fmt"
	"math"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// encoder turns the changes of one table into column values, one change at a time.
type encoder struct {
	table *pgtable.Table
	empty proto.Message
	row   rkcyimpl.Row
}

// encode returns the values of a change's row, which suit the columns. They are valid until the next call.
func (e *encoder) encode(l BatchChange) ([]rkcyimpl.Value, error) {
	return e.encodeAs(l, l.Change.GetAfter().GetValue())
}

// encodeAs is like encode, but takes the values from the given bytes.
func (e *encoder) encodeAs(l BatchChange, instance []byte) ([]rkcyimpl.Value, error) {
	t := e.table
	if e.empty == nil {
		e.empty = t.Mapping.New()
	}
	if codec.ScanAs(e.empty, instance).Unknown() {
		if err := checkUnknown(t, l, instance); err != nil {
			return nil, err
		}
	}
	if l.Change.GetAfter().GetVersion() > math.MaxInt64 {
		return nil, l.reject(fmt.Errorf("version %d is too large for a bigint column", l.Change.GetAfter().GetVersion()))
	}
	err := t.Mapping.EncodeRow(&e.row, l.Change.GetKey(), instance)
	if err == nil {
		err = t.CheckTypes(e.row.Values)
	}
	if err != nil {
		return nil, l.reject(err)
	}
	return e.row.Values, nil
}

// checkUnknown returns an error if the row would silently drop a field of an instance.
func checkUnknown(t *pgtable.Table, l BatchChange, instance []byte) error {
	m := t.Mapping.New()
	if err := codec.UnmarshalNew(instance, m); err != nil {
		return l.reject(fmt.Errorf("the instance cannot be decoded: %w", err))
	}
	in, number := t.Extension.UnknownField(m, instance)
	if in == nil {
		return nil
	}
	// Block the update instead of setting this row aside, because the newer program's other changes need a newer
	// storage worker too.
	return l.fail(fmt.Errorf("a newer program wrote field %d of %s, "+
		"which is neither in this program nor among %w; %s, or reserve the number if the field was removed",
		number, in.FullName(), pgtable.ErrModels, recordRemedy))
}
