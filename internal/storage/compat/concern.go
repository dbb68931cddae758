package compat

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// CompareConcern is like Compare for the message of the named Concern. It also compares the options that say where the
// instances are, and what their keys and unique values mean. It ignores the fields of old that have the given numbers.
//
// The published configuration protects the other options that stored data depends on: indexes and the partition key.
func CompareConcern(name string, old, now protoreflect.MessageDescriptor, ignored ...protoreflect.FieldNumber) []Change {
	c := &comparison{seen: map[[2]protoreflect.FullName]bool{}}
	c.message(old, now, ignored)
	c.table(name, old, now)
	c.uniqueValues(name, old, now)
	for i := range old.Fields().Len() {
		was := old.Fields().Get(i)
		if is := now.Fields().ByNumber(was.Number()); is != nil {
			c.keyColumns(was, is)
			c.parent(was, is)
		}
	}
	return c.changes
}

func concernOptions(m protoreflect.MessageDescriptor) *rkcyv1.ConcernOptions {
	options, _ := proto.GetExtension(m.Options(), rkcyv1.E_Concern).(*rkcyv1.ConcernOptions)
	return options
}

// table reports a change of the place in which a Concern's instances are stored. They would all seem to be gone, or lose
// their versions.
func (c *comparison) table(name string, old, now protoreflect.MessageDescriptor) {
	was, is := concernOptions(old), concernOptions(now)
	if was == nil || is == nil { // the message of an index
		return
	}
	tableOf := func(o *rkcyv1.ConcernOptions) string {
		return cmp.Or(o.GetSchema(), "public") + "." + cmp.Or(o.GetTable(), name)
	}
	if tableOf(was) != tableOf(is) {
		c.misread(now, "its instances are stored in table %s, not in %s; restore the options \"table\" and \"schema\"",
			tableOf(was), tableOf(is))
	}
	for _, option := range []struct {
		name    string
		was, is bool
	}{
		{"config", was.GetConfig(), is.GetConfig()},
		{"existing", was.GetExisting(), is.GetExisting()},
		{"insert_only", was.GetInsertOnly(), is.GetInsertOnly()},
	} {
		if option.was != option.is {
			c.misread(now, "its instances were stored with %s: %t, and would not be read correctly without that; restore the option",
				option.name, option.was)
		}
	}
	if was.GetVersionColumns() && !is.GetVersionColumns() { // adding the option is safe, because the versions carry over
		c.misread(now, "the versions of its instances are in its table, and would not be found without version_columns; "+
			"restore the option")
	}
}

// keyColumns reports a key that has gained or lost a column.
func (c *comparison) keyColumns(was, is protoreflect.FieldDescriptor) {
	if before, after := len(columnsOf(was)), len(columnsOf(is)); before != after && optionsOf(is).GetKey() {
		c.misread(is, "stored keys have %d parts, and cannot be split into %d; restore the columns", before, after)
	}
}

// parent reports a reference that now points to another Concern. Its index stays the same, so nothing would check that the
// stored keys exist there.
func (c *comparison) parent(was, is protoreflect.FieldDescriptor) {
	before, after := optionsOf(was).GetRefersTo(), optionsOf(is).GetRefersTo()
	renamed := is.ParentFile().Messages().ByName(protoreflect.Name(before)) == nil
	if before != "" && after != "" && before != after && !renamed {
		c.misread(is, "stored values are keys of %s, not of %s; restore \"refers_to\", and add another field", before, after)
	}
}

// uniqueValues reports each unique field or constraint that keeps its reserved values, but would compute them differently.
// A new value would then be compared with none of the existing ones.
func (c *comparison) uniqueValues(name string, old, now protoreflect.MessageDescriptor) {
	was, is := uniquesOf(name, old), uniquesOf(name, now)
	for _, index := range slices.Sorted(maps.Keys(was)) {
		before, after := was[index], is[index]
		if after.at == nil || before.form == after.form {
			continue
		}
		if before.normalize != after.normalize {
			c.misread(after.at, "the existing values were reserved with normalize: %t, so duplicates of them would be accepted; "+
				"restore the option, add another unique field, and fill it with a job", before.normalize)
			continue
		}
		c.misread(after.at, "the values in %s were reserved for another definition of it, so duplicates of them would be accepted; "+
			"restore its fields, their types and its options, and add the new definition under another name", index)
	}
}

// unique describes a unique field or constraint.
type unique struct {
	at        protoreflect.Descriptor
	normalize bool
	// form has everything on which the reserved values depend. It does not change if a field is renamed.
	form string
}

// uniquesOf returns the unique fields and constraints of a Concern, by the name under which their values are reserved.
func uniquesOf(name string, m protoreflect.MessageDescriptor) map[string]unique {
	all, columns := map[string]unique{}, map[string]string{}
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		options := optionsOf(f)
		for part, column := range columnsOf(f) {
			columns[column] = fmt.Sprintf("%d.%d", f.Number(), part)
			if part < len(options.GetColumn()) {
				columns[column] += equalityOf(options.GetColumn()[part].GetType())
			}
		}
		if options.GetUnique() {
			form := fmt.Sprintf("field %s %t", columns[columnsOf(f)[0]], options.GetNormalize())
			all[name+"_"+string(f.Name())] = unique{at: f, normalize: options.GetNormalize(), form: form}
		}
	}
	for _, u := range concernOptions(m).GetUnique() {
		var parts []string
		for _, column := range u.GetColumn() {
			parts = append(parts, columns[column])
		}
		form := fmt.Sprintf("constraint %q %q %t", parts, u.GetWhere(), u.GetNullsNotDistinct())
		all[cmp.Or(u.GetName(), name+"_"+strings.Join(u.GetColumn(), "_"))] = unique{at: m, form: form}
	}
	return all
}

var typeModifier = regexp.MustCompile(`\(.*\)`)

// equalityOf returns the same text for column types in which the same values are equal, and have the same spelling.
func equalityOf(typ string) string {
	switch typ = typeModifier.ReplaceAllString(typ, ""); typ {
	case "text", "character varying", "smallint", "integer", "bigint":
		return "" // as for a field without a declared column
	}
	return typ
}
