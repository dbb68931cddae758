package kafka

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

const (
	// fencedInterval is the time between two requests for the list of brokers. It adds to the pause that a frozen one causes.
	fencedInterval = 250 * time.Millisecond
	// soleBrokerInterval replaces it if there is no second broker to which clients could turn.
	soleBrokerInterval = 5 * time.Second
	// listTimeout is the time after which that request is sent to another broker.
	listTimeout = time.Second
	// minListed is how long a broker must have been listed before its absence counts. A fence takes longer, so it is then
	// missing only from the list of a broker that lags, and alternating lists must not keep ending its connections.
	minListed = 2 * time.Second
	// resolveInterval is the time between two lookups of a broker's name. The first may have returned a former address.
	resolveInterval = 30 * time.Second
)

// DisconnectFenced ends this process's connections to each broker that the cluster fences, until ctx is done. The clients
// of cfg.Pool then look up the new leaders and coordinators at once, and repeat their requests.
//
// A broker that is frozen, or whose host is lost, closes no connection, so a client would wait for socket.timeout.ms
// although the broker has long been replaced. That timeout cannot be short: it includes the transfer, so a large record
// would never get through a slow link. Only the client of this function has a short one, because its requests are tiny.
func DisconnectFenced(ctx context.Context, cfg Config) error {
	extra := map[string]string{}
	maps.Copy(extra, cfg.Extra)
	extra["socket.timeout.ms"] = strconv.FormatInt(quantity.CeilMs(listTimeout), 10)
	cfg.Extra = extra
	admin, err := newQuietAdmin(cfg)
	if err != nil {
		return err
	}
	defer admin.Close()
	list := brokerList{resolve: resolve}
	for interval := fencedInterval; supervise.Sleep(ctx, interval) == nil; {
		meta, err := admin.a.GetMetadata(nil, false, int(quantity.CeilMs(listTimeout)))
		if err != nil || len(meta.Brokers) == 0 { // others report an outage
			continue
		}
		for id, addrs := range list.update(ctx, meta.Brokers, time.Now()) {
			ended := disconnect(addrs)
			admin.cfg.Logger.InfoContext(ctx, "a broker has left the cluster", "broker", id, "connections", ended)
			if cfg.Pool != nil {
				cfg.Pool.fences.signal()
			}
		}
		interval = fencedInterval
		if len(meta.Brokers) == 1 {
			interval = soleBrokerInterval
		}
	}
	return nil
}

// brokerList is the latest list of the brokers.
type brokerList struct {
	resolve func(context.Context, kafka.BrokerMetadata) []netip.AddrPort
	// brokers is nil before the first update.
	brokers map[kafka.BrokerMetadata]listedBroker
}

type listedBroker struct {
	// addrs are looked up in advance, because the name of a lost host may disappear with it.
	addrs    []netip.AddrPort
	resolved time.Time
	// since is when the broker entered the list, or zero if it was in the first one.
	since time.Time
}

// update replaces the list. It returns the IDs of the brokers that have been fenced, with the addresses that only they had.
func (l *brokerList) update(ctx context.Context, brokers []kafka.BrokerMetadata, now time.Time) map[int32][]netip.AddrPort {
	current := map[kafka.BrokerMetadata]listedBroker{}
	inUse := map[netip.AddrPort]bool{}
	for _, broker := range brokers {
		b, known := l.brokers[broker]
		if !known && l.brokers != nil {
			b.since = now
		}
		if now.Sub(b.resolved) >= resolveInterval {
			b.resolved = now
			if addrs := l.resolve(ctx, broker); len(addrs) > 0 {
				b.addrs = addrs
			}
		}
		current[broker] = b
		for _, addr := range b.addrs {
			inUse[addr] = true
		}
	}
	fenced := map[int32][]netip.AddrPort{}
	for broker, b := range l.brokers {
		if _, listed := current[broker]; listed || now.Sub(b.since) < minListed {
			continue
		}
		// A proxy that routes by name has one address for all brokers, and perhaps for the application's other servers.
		fenced[broker.ID] = slices.DeleteFunc(b.addrs, func(addr netip.AddrPort) bool { return inUse[addr] })
	}
	l.brokers = current
	return fenced
}

// refreshAfterFences makes a client look up its leaders after each fence, until ctx is done. By itself, the library does
// that once a second, and it often needs two lookups: while it discards the fenced broker, it also forgets the new leaders
// that the same response has named.
func refreshAfterFences(ctx context.Context, fences *broadcast, client metadataClient) {
	const lookups, pause = 8, 100 * time.Millisecond // some brokers learn of the fence later than others
	for {
		select {
		case <-ctx.Done():
			return
		case <-fences.next():
		}
		for range lookups {
			_, _ = client.GetMetadata(nil, false, int(quantity.CeilMs(pause))) // even a late response takes effect
			if supervise.Sleep(ctx, pause) != nil {
				return
			}
		}
	}
}

// broadcast wakes any number of goroutines. The zero value is ready to use.
type broadcast struct {
	mu      sync.Mutex
	waiting chan struct{}
}

// next returns a channel that the next call of signal closes.
func (b *broadcast) next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiting == nil {
		b.waiting = make(chan struct{})
	}
	return b.waiting
}

func (b *broadcast) signal() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiting != nil {
		close(b.waiting)
		b.waiting = nil
	}
}

// resolve returns the addresses of a broker, or none if the lookup fails.
func resolve(ctx context.Context, broker kafka.BrokerMetadata) (addrs []netip.AddrPort) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", broker.Host)
	for _, ip := range ips {
		addrs = append(addrs, netip.AddrPortFrom(ip.Unmap(), uint16(broker.Port)))
	}
	return addrs
}

// disconnect shuts down the process's connections to the given addresses, and returns their number. To their owners, that
// looks as if the peer had closed them. librdkafka offers no way to do this, so it searches the open files.
func disconnect(addrs []netip.AddrPort) (n int) {
	dir, err := os.Open("/dev/fd")
	if err != nil { // the requests time out instead
		return 0
	}
	// Unlike os.ReadDir, this examines no entry, which could fail for a descriptor that has just been closed.
	names, _ := dir.Readdirnames(0)
	_ = dir.Close()
	for _, name := range names {
		fd, err := strconv.Atoi(name)
		if err != nil || !slices.Contains(addrs, peerOf(fd)) {
			continue
		}
		// The owner may close the descriptor at any time, and its number may then be reused. A duplicate cannot change
		// between the second check and the shutdown. The lock keeps a child process from inheriting it.
		syscall.ForkLock.RLock()
		if own, err := syscall.Dup(fd); err == nil {
			if slices.Contains(addrs, peerOf(own)) && syscall.Shutdown(own, syscall.SHUT_RDWR) == nil {
				n++
			}
			_ = syscall.Close(own)
		}
		syscall.ForkLock.RUnlock()
	}
	return n
}

// peerOf returns the address to which a file is connected, or the zero value if it is not an IP connection.
func peerOf(fd int) netip.AddrPort {
	peer, _ := syscall.Getpeername(fd)
	switch peer := peer.(type) {
	case *syscall.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(peer.Addr), uint16(peer.Port))
	case *syscall.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(peer.Addr).Unmap(), uint16(peer.Port))
	default:
		return netip.AddrPort{}
	}
}
