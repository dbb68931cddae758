package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
)

// kinds describes the values of pg_class.relkind that are not tables.
var kinds = map[string]string{
	"v": "a view", "m": "a materialized view", "f": "a foreign table", "S": "a sequence", "i": "an index",
	"I": "an index", "c": "a type",
}

// IsTable reports whether t is an ordinary or a partitioned table.
func (t *Table) IsTable() bool { return t.Kind == "r" || t.Kind == "p" }

// relation reviews the features that affect reading. It returns false if the relation is not a table.
func (r *reviewer) relation() bool {
	t := r.Table
	if !t.IsTable() {
		r.add(Fatal, "", "use an ordinary or a partitioned table", "it is not a table but %s",
			cmp.Or(kinds[t.Kind], "a relation of kind "+t.Kind))
		return false
	}
	switch {
	case t.Filtered:
		r.add(Fatal, "", filteredRemedy, filteredProblem)
	case t.RowSecurity:
		r.add(Acceptable, "row_security", "disable row-level security",
			"it has row-level security, which every role of the platform must bypass, so its policies do not apply to callers")
	}
	if len(t.Heirs) > 0 && !r.InsertOnly {
		r.add(Fatal, "", "use declarative partitioning, or ALTER TABLE ... NO INHERIT",
			"queries also return the rows of %s, which inherits from it, so a key can occur twice", strings.Join(t.Heirs, ", "))
	}
	for _, p := range t.Parts {
		if p.Kind == "f" {
			r.add(Fatal, "", "detach it",
				"partition %s is a foreign table, whose writes are not part of the transaction that records them", p.Name)
		} else if p.Persistence != "p" && p.Kind != "p" {
			r.add(Fatal, "", "use a permanent table, with ALTER TABLE ... SET LOGGED",
				"%s is unlogged or temporary, so a crash of the server would empty it", p.Name)
		}
		if p.Method != "" && p.Method != "heap" {
			r.add(Acceptable, p.Method, "run ALTER TABLE ... SET ACCESS METHOD heap",
				"%s uses the access method %s, which the platform does not know", p.Name, p.Method)
		}
		for _, object := range p.Unknown {
			r.add(Acceptable, object, "drop it", "%s depends on %s, and the platform does not know that kind of object", object, p.Name)
		}
	}
	return true
}

// key checks that two keys are equal in PostgreSQL only if their text is. Otherwise two instances
// could share a row.
func (r *reviewer) key() {
	key := r.keyColumns()
	for _, name := range key {
		switch c := r.Table.Column(name); {
		case c.Name == "": // the schema check reports missing columns
		case c.Collation != "":
			r.add(Fatal, "", "give the column a deterministic collation",
				"column %s of its key has the nondeterministic collation %s, so different keys can name the same row", name, c.Collation)
		case c.Generated != "":
			r.add(Fatal, "", "run ALTER COLUMN ... DROP EXPRESSION",
				"column %s of its key is generated, so the platform cannot insert a row with a given key", name)
		default:
			if remedy := pgtype.KeyRemedy(c.Type, c.Labels); remedy != "" {
				r.add(Fatal, "", remedy, "column %s of its key is of type %s, whose values have no unique text form", name, c.Type)
			}
		}
	}
	for _, x := range r.Table.Indexes {
		if !x.Unique || x.Partition != "" || x.Where != "" || !subset(key, x.Columns) || !subset(x.Columns, key) {
			continue
		}
		switch {
		case slices.ContainsFunc(x.Inexact, func(name string) bool { return r.Table.Column(name).Collation == "" }):
			r.add(Fatal, "", "create the index with the default operator class and collation",
				"index %s of its key has its own way of comparing %s, so different keys can name the same row",
				x.Name, strings.Join(x.Inexact, ", "))
		case !x.Immediate:
			r.add(Fatal, "", "create the constraint again as NOT DEFERRABLE",
				"constraint %s on its key is deferrable, which INSERT ... ON CONFLICT does not support", x.Name)
		}
	}
}

// writes reviews the features of the table and the database that affect every write.
func (r *reviewer) writes() {
	t := r.Table
	for _, name := range t.Rewrites {
		r.add(Fatal, "", "drop or disable the rule", "rule %s rewrites statements, so rows may not be written as they were committed", name)
	}
	if t.Encoding != "UTF8" {
		r.add(Acceptable, "encoding", "move the table to a database with the encoding UTF8",
			"the database has the encoding %s, so it can reject text that the platform accepts", t.Encoding)
	}
	if len(t.Denied) > 0 {
		r.add(Advisory, "", "grant that to the role of the storage workers", "this role lacks the privilege for %s",
			strings.Join(t.Denied, ", "))
	}
}

// changes reviews the features that affect updates and deletions.
func (r *reviewer) changes() {
	for _, p := range r.Table.Parts {
		for _, name := range p.Publications {
			r.add(Acceptable, name, "give the table a replica identity, and publish it without a row filter or a column list",
				"publication %s can make PostgreSQL reject updates and deletions in %s", name, p.Name)
		}
		if p.Subscribed {
			r.add(Acceptable, "subscription", "remove the table from the subscription",
				"logical replication writes to %s, and the platform would miss changes to its own columns", p.Name)
		}
	}
}

// partitions checks that every row has a partition that accepts it. The set of partitions often changes
// while an application runs, so gaps are not turned into checks.
func (r *reviewer) partitions() {
	for i, p := range r.Table.Parts {
		if p.Gaps {
			r.add(Acceptable, p.Name, "add a DEFAULT partition or the missing hash partitions",
				"%s has no partition for some values, and PostgreSQL would reject such a row after the commit", p.Name)
		}
		if i == 0 && p.Bound != "" { // the table is itself a partition, so no row is routed elsewhere
			r.check(p.Name, "the bound of partition "+p.Name, p.Bound, "use the partitioned table instead")
		}
		for _, name := range p.NotNull {
			if !r.Table.Column(name).NotNull {
				r.check(p.Name+"_"+name+"_not_null", fmt.Sprintf("NOT NULL on column %s of partition %s", name, p.Name),
					r.within(p.Name, "("+pgtype.Quote(name)+" IS NOT NULL)"), "make the column NOT NULL in the whole table")
			}
		}
	}
}

// within returns a condition that applies expr only to the rows of the named partition.
func (r *reviewer) within(partition, expr string) string {
	for _, p := range r.Table.Parts[1:] {
		if p.Name == partition && p.Bound != "" {
			return fmt.Sprintf("((NOT (%s)) OR %s)", p.Bound, expr)
		}
	}
	return expr
}

func (r *reviewer) triggers() {
	for _, t := range r.Table.Triggers {
		if t.Before {
			r.add(Acceptable, t.Name, "drop the trigger",
				"trigger %s (%s) runs before a row is written and may change it, so the stored row could differ "+
					"from the committed one, unless the columns that it sets are left out", t.Name, t.Function)
		} else {
			r.add(Acceptable, t.Name, "drop the trigger",
				"trigger %s (%s) runs after the commit, and only once for several changes of a row; "+
					"it must not fail, and any column that it changes must be omitted", t.Name, t.Function)
		}
	}
}
