package rollout

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// ACLRoles are those that have a principal of their own at the brokers. admin is
// that of the process of this name, and of commands that change the platform.
func ACLRoles() []string { return []string{"process", "storage", "edge", "portal", registry.RoleAdmin} }

// readerGroup is what readers, which follow partitions by themselves, call their
// group. Nothing is committed to it.
const readerGroup = "rocketcycle.reader"

// ACLs returns the least that the brokers have to allow to the principal of a role,
// nil for a role that there is not. Generations of topics that a change of
// partitions makes are included. Where there is no principal that is of every role,
// an admin has to run: others may not delete what is not needed any more.
func ACLs(c platformfile.Config, role, principal string) []kafka.ACL {
	l := &aclList{principal: principal, names: c.Names()}
	// Everybody says that they are there, and reads what is published.
	l.topic(topology.ReservedConcern, topology.KindPlatform, "Read", "Write")
	l.add("group", l.names.MembersGroup(), false, "Read")
	l.add("group", readerGroup, false, "Describe")
	own := l.names.Prefix() + "."
	kinds := func(operations map[topology.Kind][]string) {
		for _, concern := range c.GetConcerns() {
			for _, kind := range []topology.Kind{topology.KindProcess, topology.KindState, topology.KindStorage, topology.KindDeadLetter, topology.KindJournal} {
				l.topic(concern.GetName(), kind, operations[kind]...)
			}
		}
	}
	switch role {
	case "process":
		kinds(map[topology.Kind][]string{
			topology.KindProcess: {"Read", "Write"}, topology.KindState: {"Read", "Write", "Delete"}, topology.KindStorage: {"Read", "Write"}, topology.KindDeadLetter: {"Write"}, topology.KindJournal: {"Read", "Write"},
		})
		l.topic(topology.ReservedConcern, topology.KindResponse, "Write")
		l.topic(topology.ReservedConcern, topology.KindConfig, "Read")
		l.add("group", l.names.ProcessGroup(), false, "Read")
		l.add("group", own+"storage.", true, "Describe")
	case "storage":
		kinds(map[topology.Kind][]string{topology.KindStorage: {"Read"}, topology.KindProcess: {"Write"}}) // commands of the inbox
		l.topic(topology.ReservedConcern, topology.KindResponse, "Read")
		l.add("group", own+"storage.", true, "Read")
		for _, t := range c.Proto().GetEventTopics() {
			l.add("topic", t.GetName(), false, "Write")
			l.add("transactional-id", own+"storage.", true, "Write")
		}
	case "edge", "portal":
		kinds(map[topology.Kind][]string{ // PlatformService looks at all of it, and redrives
			topology.KindProcess: {"Read", "Write"}, topology.KindState: {"Read"}, topology.KindStorage: {"Read"}, topology.KindDeadLetter: {"Read", "Write"}, topology.KindJournal: {"Read"},
		})
		l.topic(topology.ReservedConcern, topology.KindResponse, "Read")
		l.topic(topology.ReservedConcern, topology.KindConfig, "Read")
		l.add("group", own, true, "Describe")
		if len(c.GetSources()) > 0 {
			l.topic(topology.ReservedConcern, topology.KindSource, "Read", "Write")
		}
		for _, s := range c.GetSources() {
			l.add("group", l.names.SourceGroup(s.GetName()), false, "Read")
		}
	case registry.RoleAdmin:
		l.add("topic", own, true, "Read", "Write", "Create", "Delete", "Alter", "DescribeConfigs", "AlterConfigs")
		for _, t := range c.Proto().GetEventTopics() {
			l.add("topic", t.GetName(), false, "Create", "Alter", "DescribeConfigs", "AlterConfigs")
		}
		l.add("group", own, true, "Read", "Delete")
	default:
		return nil
	}
	if role != "process" && role != "storage" { // they use the records, or show how many are left
		for _, s := range c.GetSources() {
			l.add("topic", s.GetTopic(), false, "Read")
		}
	}
	return l.acls
}

type aclList struct {
	principal string
	names     topology.Names
	acls      []kafka.ACL
}

// topic allows operations on all generations of a topic. Read and Write include
// Describe.
func (l *aclList) topic(concern string, kind topology.Kind, operations ...string) {
	l.add("topic", l.names.Prefix()+"."+concern+"."+string(kind)+".", true, operations...)
}

func (l *aclList) add(resource, name string, prefix bool, operations ...string) {
	for _, o := range operations {
		acl := kafka.ACL{Principal: l.principal, Resource: resource, Name: name, Prefix: prefix, Operation: o}
		if !slices.Contains(l.acls, acl) {
			l.acls = append(l.acls, acl)
		}
	}
}
