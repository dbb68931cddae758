package cluster

import (
	"encoding/json"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/memberlist"
)

// announcement states which partitions of one topic a node owns. It fits in one packet: the bitmap
// for 4,096 partitions takes 512 bytes.
type announcement struct {
	Node  string `json:"n"`
	Topic string `json:"t"`
	// Epoch increases with every change. It follows the wall clock in milliseconds, so epochs of
	// different nodes are roughly comparable.
	Epoch int64 `json:"e"`
	// Bits is a bitmap of the owned partitions: bit p%8 of byte p/8 is set for partition p. For
	// noteTopic it holds the node's note instead.
	Bits []byte `json:"b"`
}

// noteTopic is the pseudo-topic of the announcement that carries a node's note; see Cluster.Tell.
const noteTopic = ""

// MaxNote is the maximum length of a note in bytes, chosen to fit in one packet.
const MaxNote = 600

// maxPartitions and maxAnnouncements bound the memory used for announcements from other nodes.
const (
	maxPartitions    = 4096
	maxAnnouncements = 10_000
)

func (c announcement) has(partition int32) bool {
	i := int(partition / 8)
	return partition >= 0 && i < len(c.Bits) && c.Bits[i]&(1<<(partition%8)) != 0
}

type announcementKey struct{ node, topic string }

// ownership holds the latest announcement for each node and topic. An announcement is broadcast
// when it changes, and every state exchange between two nodes includes all of them.
type ownership struct {
	self  string
	alive func(id string) bool
	queue *memberlist.TransmitLimitedQueue

	mu            sync.Mutex
	epoch         int64
	announcements map[announcementKey]announcement
}

func newOwnership(self string, alive func(string) bool) *ownership {
	return &ownership{self: self, alive: alive, announcements: map[announcementKey]announcement{}}
}

// set replaces this node's partition announcements.
func (o *ownership) set(partitions map[string][]int32, nowMs int64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.epoch = max(o.epoch+1, nowMs)
	for key := range o.announcements {
		// A topic that was given up needs an empty announcement. Others would keep one that was merely deleted here.
		if _, kept := partitions[key.topic]; key.node == o.self && key.topic != noteTopic && !kept {
			o.announce(announcement{Node: o.self, Topic: key.topic, Epoch: o.epoch})
		}
	}
	for topic, list := range partitions {
		c := announcement{Node: o.self, Topic: topic, Epoch: o.epoch}
		for _, p := range list {
			if p < 0 || p >= maxPartitions {
				continue
			}
			for int(p/8) >= len(c.Bits) {
				c.Bits = append(c.Bits, 0)
			}
			c.Bits[p/8] |= 1 << (p % 8)
		}
		o.announce(c)
	}
}

func (o *ownership) setNote(note []byte, nowMs int64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(note) <= MaxNote {
		o.epoch = max(o.epoch+1, nowMs)
		o.announce(announcement{Node: o.self, Topic: noteTopic, Epoch: o.epoch, Bits: note})
	}
}

func (o *ownership) announce(c announcement) {
	o.announcements[announcementKey{c.Node, c.Topic}] = c
	if raw, err := json.Marshal(c); err == nil && o.queue != nil {
		o.queue.QueueBroadcast(broadcast{name: c.Node + "\x00" + c.Topic, raw: raw})
	}
}

// receive stores another node's announcement if it is newer than the stored one.
func (o *ownership) receive(c announcement) {
	o.mu.Lock()
	defer o.mu.Unlock()
	key := announcementKey{c.Node, c.Topic}
	malformed := c.Node == "" || len(c.Bits) > max(MaxNote, maxPartitions/8)
	known := c.Node == o.self || c.Epoch <= o.announcements[key].Epoch // passing it on again would never end
	if malformed || known {
		return
	}
	if _, replaces := o.announcements[key]; !replaces && len(o.announcements) >= maxAnnouncements {
		// An announcement can arrive before its node has joined, so announcements of non-members
		// are evicted only when the table is full.
		maps.DeleteFunc(o.announcements, func(k announcementKey, _ announcement) bool { return k.node != o.self && !o.alive(k.node) })
		if len(o.announcements) >= maxAnnouncements {
			return
		}
	}
	o.announce(c) // also rebroadcasts it
}

// forget drops the announcements of a node that has left or failed.
func (o *ownership) forget(node string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.announcements, func(key announcementKey, _ announcement) bool { return key.node == node })
}

// owner returns the live node that most recently announced the partition, or "" if there is none.
func (o *ownership) owner(topic string, partition int32) (node string, epoch int64) {
	o.mu.Lock()
	var found []announcement
	for key, c := range o.announcements {
		if key.topic == topic && c.has(partition) {
			found = append(found, c)
		}
	}
	o.mu.Unlock()
	for _, c := range found {
		newer := c.Epoch > epoch || c.Epoch == epoch && c.Node > node
		if newer && o.alive(c.Node) {
			node, epoch = c.Node, c.Epoch
		}
	}
	return node, epoch
}

// all returns the announcements of all live nodes.
func (o *ownership) all() []announcement {
	o.mu.Lock()
	out := slices.Collect(maps.Values(o.announcements))
	o.mu.Unlock()
	return slices.DeleteFunc(out, func(c announcement) bool { return !o.alive(c.Node) })
}

// broadcast is an encoded announcement queued for broadcast.
type broadcast struct {
	name string
	raw  []byte
}

// Invalidates implements memberlist.Broadcast. Broadcasts are superseded by Name instead.
func (n broadcast) Invalidates(memberlist.Broadcast) bool { return false }

// Name implements memberlist.NamedBroadcast. A broadcast replaces a queued one with the same name.
func (n broadcast) Name() string { return n.name }

// Message implements memberlist.Broadcast.
func (n broadcast) Message() []byte { return n.raw }

// Finished implements memberlist.Broadcast.
func (n broadcast) Finished() {}

// delegate exchanges metadata and announcements with other nodes.
type delegate struct{ c *Cluster }

// NodeMeta implements memberlist.Delegate.
func (d delegate) NodeMeta(int) []byte {
	d.c.mu.Lock()
	defer d.c.mu.Unlock()
	return d.c.cfg.meta(d.c.closed)
}

// NotifyMsg implements memberlist.Delegate.
func (d delegate) NotifyMsg(raw []byte) {
	var c announcement
	if json.Unmarshal(raw, &c) == nil {
		d.c.own.receive(c)
	}
}

// GetBroadcasts implements memberlist.Delegate.
func (d delegate) GetBroadcasts(overhead, limit int) [][]byte {
	return d.c.own.queue.GetBroadcasts(overhead, limit)
}

// LocalState implements memberlist.Delegate.
func (d delegate) LocalState(bool) []byte {
	raw, _ := json.Marshal(d.c.own.all()) // cannot fail: all fields are encodable
	return raw
}

// MergeRemoteState implements memberlist.Delegate. Memberlist calls it after merging the remote
// member list.
func (d delegate) MergeRemoteState(raw []byte, _ bool) {
	var list []announcement
	if json.Unmarshal(raw, &list) != nil {
		return
	}
	for _, c := range list {
		if d.c.alive(c.Node) {
			d.c.own.receive(c)
		}
	}
}
