package importer

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/storage/catalog"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxIndexName limits the name of an index Concern, so that a prefix and a number fit into the name of its table.
const maxIndexName = 54

// applyRules turns the rules of each table into options, notes and refusals. The messages must have their fields.
func applyRules(messages []Message, choices Choices) {
	uses := make([]catalog.Use, len(messages))
	for i, m := range messages {
		uses[i] = m.use()
	}
	for i := range messages {
		m := &messages[i]
		m.Options = &rkcyv1.ConcernOptions{}
		if m.Table.IsTable() && len(m.Fields) == 0 {
			continue // it has been refused
		}
		for _, rule := range catalog.Rules(uses[i], uses) {
			m.apply(rule, slices.Contains(choices.Accept, rule.Name))
		}
		if names := m.Options.GetReferencedBy(); len(names) > 0 {
			m.open("foreign keys refer to it (%s), so every deletion is rejected until you write a ValidateDelete "+
				"method that protects referenced instances", strings.Join(names, ", "))
		}
		// The schema check omits this test, so that an upgrade of the server cannot stop an application.
		if name := fmt.Sprint("postgresql_", m.Table.Version); m.Table.Version > catalog.NewestVersion &&
			!slices.Contains(choices.Accept, name) {
			m.refuse("PostgreSQL %d may have features that this program does not know; "+
				"either upgrade Rocketcycle, or pass --accept %s", m.Table.Version, name)
		}
	}
}

func (m *Message) use() catalog.Use {
	u := catalog.Use{Table: m.Table.Table, Message: m.Name, InsertOnly: m.InsertOnly}
	for _, f := range m.Fields {
		for _, c := range f.stored() {
			u.Columns = append(u.Columns, rkcyimpl.Column{Name: c.Name, Type: c.Type, Key: f.Key})
		}
	}
	return u
}

func (m *Message) apply(rule catalog.Rule, accepted bool) {
	switch rule.Severity {
	case catalog.Enforceable:
		for _, u := range rule.Option.GetUnique() {
			name := snake(m.Name) + "_" + snake(strings.Join(u.GetColumn(), "_"))
			u.Name = unused(name[:min(len(name), maxIndexName)], m.indexes, "_")
		}
		proto.Merge(m.Options, rule.Option)
	case catalog.Acceptable:
		if !accepted {
			name := rule.Name
			if strings.ContainsAny(name, ` "$`) {
				name = strconv.Quote(name)
			}
			m.refuse("%s; either %s, or pass --accept %s if your handlers comply with it", rule.Problem, rule.Remedy, name)
		} else if !slices.Contains(m.Options.GetAccept(), rule.Name) {
			m.Options.Accept = append(m.Options.Accept, rule.Name)
			m.note("%s is accepted: the platform does not enforce it, so your handlers must comply with it", rule.Name)
		}
	case catalog.Fatal:
		m.refuse("%s; %s", rule.Problem, rule.Remedy)
	case catalog.Advisory:
		m.open("%s; %s", rule.Problem, rule.Remedy)
	}
}
