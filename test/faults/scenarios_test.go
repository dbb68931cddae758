package faults

import (
	"testing"
)

// scenarios returns all scenarios, in the order in which they run.
func scenarios() []scenario {
	return []scenario{
		{"leaders", leaders},
		{"implicit-ack", implicitAck},
		{"kill", killRoles},
		{"standbys", standbys},
		{"tunnel-reset", tunnelReset},
		{"frozen-owner", frozenOwner},
		{"starved", starved},
		{"host-loss", hostLoss},
		{"log-routing", logRouting},
		{"failpoints", killAtPoints},
		{"zombie", zombie},
		{"shop", shop},
		{"shop-webhook", shopWebhook},
		{"sale", ticketSale},
		{"growth", growth},
		{"sagas", sagas},
		{"live-queries", liveQueries},
		{"live-load", liveLoad},
		{"late-append", lateAppend},
		{"unguarded", unguarded},
		{"live-unguarded", liveUnguarded},
		{"embedded-broker", embeddedBroker},
		{"networks", networks},
		{"database", database},
		{"outages", outages},
		{"cut-off", cutOff},
		{"hostile", hostile},
		{"attacks", attacks},
		{"disk-full", diskFull},
		{"fail-over", failOver},
		{"memory", memory},
		{"memory-limit", memoryLimit},
		{"storm", func(t *testing.T) { storm(t, allActive) }},
		{"storm-standbys", func(t *testing.T) { storm(t, twoActive) }},
		{"poison", poison},
		{"blocked", blocked},
		{"lethal", lethal},
		{"fatal-request", fatalRequest},
		{"duplicates", duplicates},
		{"overload", overload},
		{"clocks", clocks},
		{"upgrade", upgrade},
		{"function-upgrade", functionUpgrade},
		{"unversioned-upgrade", unversionedUpgrade},
		{"leaks", leaks},
		// These stop the shared cluster, so they come last.
		{"brokers", brokers},
		{"zones", zones},
		{"broker-loss", brokerLoss},
		{"broker-disk-full", brokerDiskFull},
		{"soak", soak},
	}
}
