// Package column converts the fields of a protobuf message to and from the values of a row.
// Like package rkcyimpl, it supports generated code, and applications do not call it.
//
// The field type determines the column type:
//
//	string                              text
//	bool                                boolean
//	int32 sint32 sfixed32               integer
//	int64 sint64 sfixed64               bigint
//	uint32 fixed32                      bigint
//	uint64 fixed64                      text, in decimal: no integer type is wide enough
//	float, double                       real, double precision
//	bytes                               bytea
//	enum                                integer, so that values can be renamed
//	google.protobuf.Timestamp           timestamp with time zone, transferred as text
//	other message, repeated, map        jsonb, see below
//
// A field with explicit presence (an optional field, a oneof member or a message) has a nullable
// column, in which NULL means "not set". All other columns are NOT NULL and store zero values as
// "", 0, false, [] or {}. NULL is decoded as the zero value.
//
// A jsonb column holds protobuf JSON, with the field names of the .proto file and numeric enums.
// Some values have no JSON form that survives a round trip through PostgreSQL: NUL characters, the
// number -0, an Any with an unknown type or unknown fields, an out-of-range Timestamp, very deep
// nesting, and a field whose name is another field's json_name. Every committed value must be
// storable, or its partition would stall, so these values are stored as {"@wire": "<base64>"}.
//
// Unknown fields, such as those written by a newer program, are dropped: a row has only the columns
// in its mapping. Renaming a field requires a data migration, even inside a jsonb column. Removing
// a field does not.
//
// The option (rkcy.v1.field).column maps a field to a column of another type, whose values are
// transferred as text. Fit converts these values to PostgreSQL's output format before commit. It also
// truncates a Timestamp field to microseconds, and rejects one outside the years 1 to 9999.
package column
