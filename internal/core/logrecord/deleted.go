package logrecord

import (
	"hash/crc32"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// KeyGroup identifies one of the 65,536 groups into which the keys of a Concern are divided.
type KeyGroup uint16

// GroupOf returns the group of a key. Databases store the result, so it must never change.
func GroupOf(key string) KeyGroup { return KeyGroup(crc32.ChecksumIEEE([]byte(key))) }

// DeletedVersions holds, for each group of keys of a Concern, the highest version at which an instance was deleted. A
// new instance starts above that version, and so never repeats one of a predecessor with the same key. Unlike a
// tombstone for each key, this takes bounded space, and keeps no key after an erasure.
type DeletedVersions map[KeyGroup]uint64

// Add records a change, if it deletes an instance.
func (d DeletedVersions) Add(c *rkcyv1.Change) {
	if version := c.GetAfter().GetDeletedVersion(); version > 0 {
		group := GroupOf(c.GetKey())
		d[group] = max(d[group], version)
	}
}

// Absent returns the state of an instance that does not exist.
func (d DeletedVersions) Absent(key string) *rkcyv1.Instance {
	return &rkcyv1.Instance{DeletedVersion: d.VersionOf(key)}
}

// VersionOf returns the DeletedVersion of the result of Absent.
func (d DeletedVersions) VersionOf(key string) uint64 {
	if len(d) == 0 {
		return 0
	}
	return d[GroupOf(key)]
}
