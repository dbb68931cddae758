package rollout

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// ACLRoles returns the roles that have a separate Kafka principal. The admin role covers the admin
// process and the commands that change the platform.
func ACLRoles() []string { return []string{"process", "storage", "edge", "portal", registry.RoleAdmin} }

// readerGroup is the group ID of readers that assign their partitions manually. They never commit
// offsets.
const readerGroup = "rocketcycle.reader"

// ACLs returns the minimal ACLs for the principal of a role, or nil if the role is unknown. They
// also cover future generations of the topics. Only the admin role may trim topics, so a platform
// with separate principals must run an admin process.
func ACLs(c platformfile.Config, role, principal string) []kafka.ACL {
	l := &aclList{principal: principal, names: c.Names()}
	// Every process announces itself and reads the published configuration.
	l.topic(topology.ReservedConcern, topology.KindPlatform, "Read", "Write")
	l.topic(topology.ReservedConcern, topology.KindCut, "Read") // to check its database against the log
	l.add("group", l.names.MembersGroup(), false, "Read")
	l.add("group", readerGroup, false, "Describe")
	own := l.names.Prefix() + "."
	kinds := func(operations map[topology.Kind][]string) {
		for _, concern := range c.GetConcerns() {
			for _, kind := range []topology.Kind{topology.KindProcess, topology.KindState, topology.KindStorage, topology.KindDeadLetter} {
				l.topic(concern.GetName(), kind, operations[kind]...)
			}
		}
	}
	switch role {
	case "process":
		kinds(map[topology.Kind][]string{
			topology.KindProcess: {"Read", "Write"}, topology.KindState: {"Read", "Write", "Delete"},
			topology.KindStorage: {"Read", "Write"}, topology.KindDeadLetter: {"Write"},
		})
		l.topic(topology.ReservedConcern, topology.KindJournal, "Read", "Write")
		l.topic(topology.ReservedConcern, topology.KindResponse, "Write")
		l.topic(topology.ReservedConcern, topology.KindCut, "Write")
		l.topic(topology.ReservedConcern, topology.KindConfig, "Read")
		l.topic(topology.ReservedConcern, topology.KindSlot, "Read")
		l.add("group", l.names.ProcessGroup(), false, "Read")
		l.add("group", own+"storage.", true, "Describe")
	case "storage":
		// Jobs and index builds submit transactions.
		kinds(map[topology.Kind][]string{topology.KindStorage: {"Read"}, topology.KindProcess: {"Write"}})
		l.topic(topology.ReservedConcern, topology.KindResponse, "Read")
		l.add("group", own+"storage.", true, "Read")
		for _, t := range c.Proto().GetEventTopics() {
			l.add("topic", t.GetName(), false, "Write")
			l.add("transactional-id", own+"storage.", true, "Write")
		}
	case "edge", "portal":
		kinds(map[topology.Kind][]string{ // PlatformService reads all topics, and redrives dead letters
			topology.KindProcess: {"Read", "Write"}, topology.KindState: {"Read"}, topology.KindStorage: {"Read"},
			topology.KindDeadLetter: {"Read", "Write"},
		})
		l.topic(topology.ReservedConcern, topology.KindJournal, "Read")
		l.topic(topology.ReservedConcern, topology.KindResponse, "Read")
		l.topic(topology.ReservedConcern, topology.KindConfig, "Read")
		l.topic(topology.ReservedConcern, topology.KindSlot, "Describe") // otherwise "status" reports it as missing
		l.add("topic", own, true, "DescribeConfigs")                     // "status" reads the topic settings to detect manual changes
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
	if role != "process" && role != "storage" { // the other roles consume sources or report their lag
		for _, s := range c.GetSources() {
			l.add("topic", s.GetTopic(), false, "Read", "DescribeConfigs") // "status" warns about compaction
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
