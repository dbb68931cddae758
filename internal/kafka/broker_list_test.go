package kafka

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

func TestBrokerListNamesOnlyAddressesOfFencedBrokers(t *testing.T) {
	t.Parallel()
	type step struct {
		second int
		// hosts has a letter for each listed broker, and ips the last digit of its address, or ? if the lookup fails.
		hosts, ips string
		want       string
	}
	const none = "map[]"
	for name, steps := range map[string][]step{
		"own address":   {{0, "ab", "12", none}, {1, "a", "1", "map[1:[10.0.0.2:9092]]"}, {2, "a", "1", none}},
		"one proxy":     {{0, "ab", "11", none}, {1, "a", "1", "map[1:[]]"}},
		"replacement":   {{0, "ab", "12", none}, {1, "ac", "12", "map[1:[]]"}},
		"moved":         {{0, "ab", "12", none}, {30, "ab", "13", none}, {31, "a", "1", "map[1:[10.0.0.3:9092]]"}},
		"name has gone": {{0, "ab", "12", none}, {30, "ab", "1?", none}, {31, "a", "1", "map[1:[10.0.0.2:9092]]"}},
		"lagging list": {
			{0, "a", "1", none}, {1, "ab", "12", none}, {2, "a", "1", none},
			{3, "ab", "12", none}, {6, "a", "1", "map[1:[10.0.0.2:9092]]"},
		},
	} {
		var list brokerList
		start := time.Now()
		for _, s := range steps {
			var brokers []kafka.BrokerMetadata
			addrs := map[kafka.BrokerMetadata][]netip.AddrPort{}
			for i, host := range s.hosts {
				broker := kafka.BrokerMetadata{ID: host - 'a', Host: string(host), Port: 9092}
				brokers = append(brokers, broker)
				if addr, err := netip.ParseAddrPort(fmt.Sprintf("10.0.0.%c:9092", s.ips[i])); err == nil {
					addrs[broker] = []netip.AddrPort{addr}
				}
			}
			list.resolve = func(_ context.Context, broker kafka.BrokerMetadata) []netip.AddrPort { return addrs[broker] }
			if got := fmt.Sprint(list.update(t.Context(), brokers, start.Add(time.Duration(s.second)*time.Second))); got != s.want {
				t.Errorf("%s, after %d s: got %s, want %s", name, s.second, got, s.want)
			}
		}
	}
}
