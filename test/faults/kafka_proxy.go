package faults

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

// kafkaProxy is a fault-injecting proxy between a process and all brokers. It listens on one port
// per broker, and rewrites the broker addresses in responses so that clients never bypass it. A
// test can install a rule (see judge) that decides whether each request is forwarded, dropped or
// rejected.
type kafkaProxy struct {
	link *link

	mu        sync.Mutex
	listeners map[string]net.Listener // keyed by the broker's real address
	rule      func(*request) verdict
	answered  func(*request)
	closed    bool
	wg        sync.WaitGroup
	first     []string
}

// verdict tells the proxy what to do with a request.
type verdict int

const (
	forward verdict = iota
	// lose drops the request and closes the connection. To simulate a request that arrives late, the test can
	// afterwards pass the dropped request to the deliver function, which sends it to the broker.
	lose
	// loseAnswer forwards the request, then drops the response and closes the connection.
	loseAnswer
	// notLeader fails a produce request with NOT_LEADER_OR_FOLLOWER. The broker never sees it.
	notLeader
)

// request is a Kafka request that the proxy has intercepted. frame holds the encoded request,
// without the size prefix.
type request struct {
	key     kmsg.Key
	version int16
	id      int32
	frame   []byte
	broker  string
	// topics lists the topics of a produce request.
	topics []string
	// produce is the body of a produce request, else nil.
	produce *kmsg.ProduceRequest
	verdict verdict
}

func newKafkaProxy(bootstrap string) (*kafkaProxy, error) {
	p := &kafkaProxy{link: newLink(), listeners: map[string]net.Listener{}}
	for broker := range strings.SplitSeq(bootstrap, ",") {
		at, err := p.listen(broker)
		if err != nil {
			p.close()
			return nil, err
		}
		p.first = append(p.first, at)
	}
	return p, nil
}

// bootstrap returns the bootstrap addresses for the proxy's clients.
func (p *kafkaProxy) bootstrap() string { return strings.Join(p.first, ",") }

// judge installs two callbacks, either of which may be nil. The proxy calls rule to get the verdict
// for each later request, and calls answered before it forwards each response to the client.
func (p *kafkaProxy) judge(rule func(*request) verdict, answered func(*request)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rule, p.answered = rule, answered
}

// listen returns the proxy's address for a broker, and starts a listener if necessary.
func (p *kafkaProxy) listen(broker string) (string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return "", net.ErrClosed
	}
	if l := p.listeners[broker]; l != nil {
		return l.Addr().String(), nil
	}
	l, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	p.listeners[broker] = l
	p.wg.Go(func() { p.serve(l, broker) })
	return l.Addr().String(), nil
}

func (p *kafkaProxy) close() {
	p.mu.Lock()
	p.closed = true
	for _, l := range p.listeners {
		_ = l.Close()
	}
	p.mu.Unlock()
	p.link.close()
	p.wg.Wait()
}

func (p *kafkaProxy) serve(l net.Listener, broker string) {
	for {
		c, err := supervise.Accept(l)
		if err != nil {
			return
		}
		if !p.link.admit(c) {
			continue
		}
		p.wg.Go(func() {
			defer p.link.leave(c)
			s, err := (&net.Dialer{}).DialContext(context.Background(), "tcp", broker)
			if err != nil || !p.link.admit(s) {
				return
			}
			defer p.link.leave(s)
			conn := &kafkaConn{proxy: p, broker: broker, client: c, server: s, flying: map[int32]*request{}}
			var pumps sync.WaitGroup
			pumps.Go(conn.requests)
			pumps.Go(conn.answers)
			pumps.Wait()
		})
	}
}

// deliver sends a dropped produce request to its broker on a new connection, and returns the first
// error code in the response.
func deliver(r *request) (int16, error) {
	c, err := (&net.Dialer{}).DialContext(context.Background(), "tcp", r.broker)
	if err != nil {
		return 0, err
	}
	defer func() { _ = c.Close() }()
	if err := writeFrame(c, r.frame); err != nil {
		return 0, err
	}
	frame, err := readFrame(c)
	if err != nil {
		return 0, err
	}
	answer, _, err := decodeAnswer(r, frame)
	if err != nil {
		return 0, err
	}
	a, ok := answer.(*kmsg.ProduceResponse)
	if !ok {
		return 0, fmt.Errorf("cannot deliver a %s request late; only produce requests are supported", r.key.Name())
	}
	for _, t := range a.Topics {
		for _, q := range t.Partitions {
			if q.ErrorCode != 0 {
				return q.ErrorCode, nil
			}
		}
	}
	return 0, nil
}

type kafkaConn struct {
	proxy          *kafkaProxy
	broker         string
	client, server net.Conn

	mu     sync.Mutex
	flying map[int32]*request
}

func (c *kafkaConn) close() { _ = c.client.Close(); _ = c.server.Close() }

func (c *kafkaConn) requests() {
	defer c.close()
	for {
		frame, err := readFrame(c.client)
		if err != nil {
			return
		}
		r, err := decodeRequest(frame)
		if err != nil {
			return
		}
		r.broker = c.broker
		c.proxy.mu.Lock()
		rule := c.proxy.rule
		c.proxy.mu.Unlock()
		if rule != nil {
			r.verdict = rule(r)
		}
		if r.verdict == lose {
			return
		}
		if r.verdict == notLeader {
			frame = placeholder(r)
		}
		c.mu.Lock()
		c.flying[r.id] = r
		c.mu.Unlock()
		if !c.proxy.link.pass(false) || writeFrame(c.server, frame) != nil {
			return
		}
	}
}

func (c *kafkaConn) answers() {
	defer c.close()
	for {
		frame, err := readFrame(c.server)
		if err != nil || len(frame) < 4 {
			return
		}
		id := int32(binary.BigEndian.Uint32(frame))
		c.mu.Lock()
		r := c.flying[id]
		delete(c.flying, id)
		c.mu.Unlock()
		if r == nil {
			return
		}
		c.proxy.mu.Lock()
		answered := c.proxy.answered
		c.proxy.mu.Unlock()
		if answered != nil {
			answered(r)
		}
		if r.verdict == loseAnswer {
			return
		}
		if r.verdict == notLeader {
			frame = notLeaderResponse(r)
		} else if frame, err = c.proxy.rewrite(r, frame); err != nil {
			return
		}
		if !c.proxy.link.pass(true) || writeFrame(c.client, frame) != nil {
			return
		}
	}
}

// placeholder returns a harmless request with the same correlation id as r, to be sent to the
// broker instead of r. The proxy later replaces the broker's response with a forged response to r,
// so the responses on the connection stay in order.
func placeholder(r *request) []byte {
	return new(kmsg.RequestFormatter).AppendRequest(nil, &kmsg.ApiVersionsRequest{}, r.id)[4:] // without the size
}

// notLeaderResponse returns the response of a broker that leads none of a produce request's partitions.
func notLeaderResponse(r *request) []byte {
	response := &kmsg.ProduceResponse{Version: r.version}
	for _, t := range r.produce.Topics {
		topic := kmsg.ProduceResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
		for _, p := range t.Partitions {
			partition := kmsg.NewProduceResponseTopicPartition()
			partition.Partition, partition.ErrorCode, partition.BaseOffset = p.Partition, kerr.NotLeaderForPartition.Code, -1
			topic.Partitions = append(topic.Partitions, partition)
		}
		response.Topics = append(response.Topics, topic)
	}
	header := binary.BigEndian.AppendUint32(nil, uint32(r.id))
	if response.IsFlexible() {
		header = append(header, 0) // no tags
	}
	return response.AppendTo(header)
}

// decodeRequest decodes a request's header, and the body of a produce request.
func decodeRequest(frame []byte) (*request, error) {
	if len(frame) < 10 {
		return nil, fmt.Errorf("the request has %d bytes, but its header alone needs 10", len(frame))
	}
	r := &request{
		key:     kmsg.Key(binary.BigEndian.Uint16(frame)),
		version: int16(binary.BigEndian.Uint16(frame[2:])),
		id:      int32(binary.BigEndian.Uint32(frame[4:])), frame: frame,
	}
	if r.key != kmsg.Produce {
		return r, nil
	}
	body := &kmsg.ProduceRequest{Version: r.version}
	rest := frame[8:]
	n := int(int16(binary.BigEndian.Uint16(rest)))
	rest = rest[2:]
	if n > len(rest) {
		return nil, fmt.Errorf("the request declares a client ID of %d bytes, but only %d bytes remain", n, len(rest))
	}
	rest = rest[max(n, 0):]
	if body.IsFlexible() {
		if len(rest) == 0 || rest[0] != 0 {
			return nil, errors.New("the request header is truncated or has tagged fields, which the proxy does not support")
		}
		rest = rest[1:]
	}
	if err := body.ReadFrom(rest); err != nil {
		return nil, err
	}
	r.produce = body
	for _, t := range body.Topics {
		r.topics = append(r.topics, t.Topic)
	}
	return r, nil
}

// decodeAnswer returns the response to r and the length of its header.
func decodeAnswer(r *request, frame []byte) (kmsg.Response, int, error) {
	answer := kmsg.ResponseForKey(r.key.Int16())
	answer.SetVersion(r.version)
	header := 4
	if answer.IsFlexible() {
		if len(frame) < 5 || frame[4] != 0 {
			return nil, 0, errors.New("the response header is truncated or has tagged fields, which the proxy does not support")
		}
		header = 5
	}
	if err := answer.ReadFrom(frame[header:]); err != nil {
		return nil, 0, fmt.Errorf("%v, version %d: %w", r.key, r.version, err)
	}
	return answer, header, nil
}

// rewrite replaces the brokers' addresses in a response with the proxy's.
func (p *kafkaProxy) rewrite(r *request, frame []byte) ([]byte, error) {
	switch r.key {
	case kmsg.Metadata, kmsg.FindCoordinator, kmsg.DescribeCluster:
	case kmsg.Produce:
		if r.version < 10 {
			return frame, nil
		}
	case kmsg.Fetch:
		if r.version < 16 {
			return frame, nil
		}
	default:
		return frame, nil
	}
	answer, header, err := decodeAnswer(r, frame)
	if err != nil {
		return nil, err
	}
	changed := false
	replace := func(host *string, port *int32) {
		if *host == "" || err != nil {
			return
		}
		var at string
		if at, err = p.listen(net.JoinHostPort(*host, strconv.Itoa(int(*port)))); err != nil {
			return
		}
		h, text, _ := net.SplitHostPort(at)
		n, _ := strconv.Atoi(text)
		*host, *port, changed = h, int32(n), true //nolint:gosec // a port number fits in 16 bits
	}
	switch a := answer.(type) {
	case *kmsg.MetadataResponse:
		for i := range a.Brokers {
			replace(&a.Brokers[i].Host, &a.Brokers[i].Port)
		}
	case *kmsg.FindCoordinatorResponse:
		replace(&a.Host, &a.Port)
		for i := range a.Coordinators {
			replace(&a.Coordinators[i].Host, &a.Coordinators[i].Port)
		}
	case *kmsg.DescribeClusterResponse:
		for i := range a.Brokers {
			replace(&a.Brokers[i].Host, &a.Brokers[i].Port)
		}
	case *kmsg.ProduceResponse:
		for i := range a.Brokers {
			replace(&a.Brokers[i].Host, &a.Brokers[i].Port)
		}
	case *kmsg.FetchResponse:
		for i := range a.Brokers {
			replace(&a.Brokers[i].Host, &a.Brokers[i].Port)
		}
	}
	if err != nil || !changed {
		return frame, err
	}
	return answer.AppendTo(frame[:header:header]), nil
}

func readFrame(r io.Reader) ([]byte, error) {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(size[:])
	if n > 200<<20 {
		return nil, fmt.Errorf("frame of %d bytes exceeds the proxy's limit of 200 MiB", n)
	}
	frame := make([]byte, n)
	_, err := io.ReadFull(r, frame)
	return frame, err
}

func writeFrame(w io.Writer, frame []byte) error {
	out := make([]byte, 4, 4+len(frame))
	binary.BigEndian.PutUint32(out, uint32(len(frame))) // the value is below 200 MiB
	_, err := w.Write(append(out, frame...))
	return err
}
