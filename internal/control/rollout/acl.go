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
	own := l.names.Prefix() + "."
	// Every process announces itself.
	l.topic(topology.ReservedConcern, topology.KindPlatform, "Write")
	l.add("group", l.names.MembersGroup(), false, "Read")
	l.add("group", readerGroup, false, "Describe")
	each := func(kind topology.Kind, operation string) {
		for _, concern := range c.GetConcerns() {
			l.topic(concern.GetName(), kind, operation)
		}
	}
	switch role {
	case "process":
		for _, concern := range c.GetConcerns() {
			l.add("topic", own+concern.GetName()+".", true, "Read", "Write")
		}
		each(topology.KindState, "Delete")
		l.topic(topology.ReservedConcern, topology.KindJournal, "Read", "Write")
		l.topic(topology.ReservedConcern, topology.KindResponse, "Write")
		l.topic(topology.ReservedConcern, topology.KindCut, "Read", "Write")
		l.topic(topology.ReservedConcern, topology.KindPlatform, "Read")
		l.topic(topology.ReservedConcern, topology.KindConfig, "Read")
		l.topic(topology.ReservedConcern, topology.KindSlot, "Read")
		l.add("group", l.names.ProcessGroup(), false, "Read")
		l.add("group", own+"storage.", true, "Describe")
	case "storage":
		each(topology.KindStorage, "Read")
		each(topology.KindProcess, "Write") // jobs and index builds submit transactions
		l.topic(topology.ReservedConcern, topology.KindPlatform, "Read")
		l.topic(topology.ReservedConcern, topology.KindCut, "Read")
		l.topic(topology.ReservedConcern, topology.KindResponse, "Read", "Write") // for flow control
		l.add("group", own+"storage.", true, "Read")
		for _, t := range c.Proto().GetEventTopics() {
			l.add("topic", t.GetName(), false, "Write")
			l.add("transactional-id", own+"storage.", true, "Write")
		}
	case "edge", "portal":
		// PlatformService reads all topics and their settings, and redrives dead letters.
		l.add("topic", own, true, "Read", "DescribeConfigs")
		each(topology.KindProcess, "Write")
		each(topology.KindDeadLetter, "Write")
		l.add("group", own, true, "Describe")
		if len(c.GetSources()) > 0 {
			l.topic(topology.ReservedConcern, topology.KindSource, "Write")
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
		l.add("cluster", "kafka-cluster", false, "Describe") // for the free space of the disks, and the controllers
	default:
		return nil
	}
	if role != "process" && role != "storage" { // the other roles consume sources or report the status
		for _, s := range c.GetSources() {
			l.add("topic", s.GetTopic(), false, "Read", "DescribeConfigs") // "status" warns about compaction
		}
		for _, topic := range topology.InternalTopics(c.Proto()) {
			l.add("topic", topic, false, "Describe", "DescribeConfigs") // "status" checks their replicas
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
