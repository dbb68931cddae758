package column_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/column"
)

// The constants are written as literals, so that the documentation shows their values.
func TestConstantsMatchTheImplementation(t *testing.T) {
	for _, c := range [][2]any{
		{column.Text, pgtype.Text},
		{column.Boolean, pgtype.Boolean},
		{column.Smallint, pgtype.Smallint},
		{column.Integer, pgtype.Integer},
		{column.Bigint, pgtype.Bigint},
		{column.Real, pgtype.Real},
		{column.Double, pgtype.Double},
		{column.Bytea, pgtype.Bytea},
		{column.JSONB, pgtype.JSONB},
		{column.Timestamp, pgtype.Timestamp},
		{column.TimestampTZ, pgtype.TimestampTZ},
	} {
		if c[0] != c[1] {
			t.Errorf("a constant is %v, but the implementation uses %v", c[0], c[1])
		}
	}
}
