package logrecord

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// DecodeChange decodes the value of a storage record. The result does not alias value.
func DecodeChange(value []byte) (*rkcyv1.Change, error) {
	c := &rkcyv1.Change{}
	if err := codec.UnmarshalUntrusted(value, c); err != nil {
		return nil, fmt.Errorf("not a change record: %w", err)
	}
	return c, nil
}
