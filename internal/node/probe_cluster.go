package node

// Advertise makes the node claim in its gossip that it owns the given partitions, which are listed
// by topic.
func (n Probe) Advertise(partitions map[string][]int32) { n.peers.Cluster().Own(partitions) }

// DirectReads returns the number of reads that did not need the log.
func (n Probe) DirectReads() uint64 { return n.edge.reads.RemoteReads() }

// TunnelSubmits returns the number of calls in which other nodes have submitted records to this one.
func (n Probe) TunnelSubmits() uint64 { return n.processors.tunnelSubmits.Load() }

// CloseTunnel closes the node's tunnel without telling the other nodes.
func (n Probe) CloseTunnel() { n.peers.CloseTunnel() }

// ID returns the node's ID in the cluster.
func (n Probe) ID() string { return n.peers.Cluster().Self().ID }
