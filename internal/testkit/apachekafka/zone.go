package apachekafka

import "strconv"

// Zone returns the rack of the broker with the given index, in a cluster with Config.Zones.
func Zone(index int) string { return "zone-" + strconv.Itoa(index+1) }

// place adds the settings for Config.Zones and Config.Advertise to a broker's properties. spare is a free address.
func (c Config) place(n *node, spare string, properties map[string]string) error {
	if c.Zones {
		properties["broker.rack"] = Zone(n.index)
	}
	if c.Advertise == nil {
		return nil
	}
	// The brokers reach each other through a second listener, so that clients can be given other addresses.
	forBrokers, err := c.Advertise(spare)
	forClients := n.addr
	if nearClients := c.Zones && n.index == 0; err == nil && !nearClients {
		forClients, err = c.Advertise(n.addr)
	}
	properties["listeners"] += ",REPLICA://" + spare
	properties["advertised.listeners"] = "BROKER://" + forClients + ",REPLICA://" + forBrokers
	properties["listener.security.protocol.map"] += ",REPLICA:PLAINTEXT"
	properties["inter.broker.listener.name"] = "REPLICA"
	return err
}
