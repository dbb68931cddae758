package pgtable

import "errors"

// The platform's own tables that reads and writes of a Concern's rows consult.
const (
	// PositionTable records how far the database has applied the log.
	PositionTable = "rkcy_position"
	// RejectedTable holds the changes whose rows the database has rejected. They supersede those rows.
	RejectedTable = "rkcy_rejected"
	// InstanceTable holds the versions and times of rows in existing tables, which have no columns for them.
	InstanceTable = "rkcy_instance"
	// IndexTable holds a storageapi.IndexMark for each index; see docs/design/indexes.md#the-completeness-mark.
	IndexTable = "rkcy_index"
	// ModelTable holds the models that releases have recorded.
	ModelTable = "rkcy_model"
)

// ModelNumber is an expression for the number of the latest recorded model.
const ModelNumber = `(SELECT COALESCE(max(number), 0) FROM ` + ModelTable + `)`

// ErrModels is wrapped by errors that reading the recorded models again may resolve.
var ErrModels = errors.New("the models that releases have recorded in table " + ModelTable)
