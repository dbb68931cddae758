package node

// Claim makes a node say that it owns partitions, by topic.
func (n *Node) Claim(partitions map[string][]int32) { n.peers.Cluster().Own(partitions) }

// Spared returns how many instances and ends of transactions the cluster has told
// this node, which the log would have had to.
func (n *Node) Spared() (reads, results uint64) {
	return n.reads.RemoteReads(), n.results.Hits()
}

// CloseTunnel makes the node deaf and mute to other nodes, which do not know.
func (n *Node) CloseTunnel() { n.peers.CloseTunnel() }

// ID is that of the node in the cluster.
func (n *Node) ID() string { return n.peers.Cluster().Self().ID }
