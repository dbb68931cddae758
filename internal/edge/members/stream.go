package members

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Stream is a subscription or a live list. It depends on at most one membership, and ends when that changes or can no longer be
// confirmed. Only the stream's handler may call its methods.
type Stream struct {
	cache  *Cache
	send   func(any) error
	cancel context.CancelFunc
	// caller is the result of the last call of follow, and entry is its membership, or nil.
	caller txn.Caller
	entry  *entry
	// err is the reason why the cache has ended the stream.
	err error
}

// Serve calls handler, which must send through the Stream and return when its context is done. c may be nil.
func (c *Cache) Serve(ctx context.Context, send func(any) error, handler func(context.Context, *Stream) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := &Stream{cache: c, send: send, cancel: cancel, caller: access.CallerFrom(ctx)}
	defer s.leave()
	err := handler(ctx, s)
	if ended := s.check(); ended != nil {
		return ended
	}
	return err
}

// Resolve is an access.Resolver. The stream then depends on the caller's membership in the instance's tenant.
func (s *Stream) Resolve(ctx context.Context, rule *access.Rule, instance proto.Message) (txn.Caller, error) {
	if rule.Members == nil || instance == nil {
		return s.caller, nil
	}
	tenant := rule.TenantOf(instance)
	if s.entry != nil && tenant == s.caller.Tenant {
		return s.caller, nil
	}
	caller, err := s.cache.resolve(ctx, rule, tenant, time.Now(), readTimeout)
	if err != nil {
		return caller, err
	}
	return caller, s.follow(caller)
}

// ResolveList is like Cache.ResolveList. The stream then depends on that membership.
func (s *Stream) ResolveList(ctx context.Context, rule *access.Rule, filter string) (txn.Caller, error) {
	caller, err := s.cache.ResolveList(ctx, rule, filter)
	if err != nil || !caller.EndUser || rule.Members == nil {
		return caller, err
	}
	return caller, s.follow(caller)
}

// follow makes the stream depend on the membership of a caller that has just been resolved.
func (s *Stream) follow(caller txn.Caller) error {
	s.leave()
	s.caller = caller
	c := s.cache
	key := c.members.Key(caller.Tenant, caller.Name)
	if key == "" {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[key]
	if !e.isFresh() || e.role != caller.Role { // the read was slow, or another one has overtaken it
		return errUnknown()
	}
	if e.streams == nil {
		e.streams = map[*Stream]struct{}{}
	}
	e.streams[s] = struct{}{}
	s.entry = e
	return nil
}

func (s *Stream) leave() {
	if s.entry == nil {
		return
	}
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	delete(s.entry.streams, s)
	s.entry = nil
}

// Send sends a message, unless the stream has ended.
func (s *Stream) Send(m any) error {
	if s.check() != nil {
		return context.Canceled // as the handler's context does. Serve returns the reason
	}
	return s.send(m)
}

// check returns the reason why the stream has ended, or nil. It does not rely on the entry's timer, because a process that
// was frozen can run a handler first.
func (s *Stream) check() error {
	if s.cache == nil {
		return nil
	}
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	if s.entry != nil && !s.entry.isFresh() {
		s.end(errUnknown())
	}
	return s.err
}

// end ends the stream, unless it has ended. The cache's mutex must be held.
func (s *Stream) end(err error) {
	if s.err == nil {
		s.err = err
		s.cancel()
	}
}
