package memberships

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Stream is a live query or a live list. It ends when a membership on which it depends changes, or can no longer be
// confirmed. Only the stream's handler may call its methods.
type Stream struct {
	cache   *Cache
	send    func(any) error
	cancel  context.CancelFunc
	caller  txn.Caller
	account budget.Account
	// followed has the memberships on which the stream depends, by tenant.
	followed map[string]dependency
	// err is the reason why the cache has ended the stream.
	err error
}

type dependency struct {
	*entry
	key string
	// used is true if the stream has asked for the membership since the last call of Sweep.
	used bool
	// confirmed is true if the transaction that has read the stream's next message has also read the membership.
	confirmed bool
	// limited is true if the membership counts toward the user's limit.
	limited bool
}

// Serve calls handler, which must send through the Stream and return when its context is done. c may be nil.
func (c *Cache) Serve(ctx context.Context, send func(any) error, handler func(context.Context, *Stream) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := &Stream{
		cache: c, send: send, cancel: cancel, caller: access.CallerFrom(ctx), account: budget.From(ctx), followed: map[string]dependency{},
	}
	defer func() {
		for tenant := range s.followed {
			s.leave(tenant)
		}
	}()
	err := handler(ctx, s)
	if ended := s.check(); ended != nil {
		return ended
	}
	return err
}

func (s *Stream) user() user { return user{s.caller.Name, s.caller.Tenant} }

// Resolve is an access.Resolver. The stream then depends on the caller's membership in the instance's tenant.
func (s *Stream) Resolve(ctx context.Context, rule *access.Rule, instance proto.Message) (_ txn.Caller, err error) {
	caller := s.caller
	if !caller.EndUser || rule.Members == nil || instance == nil {
		return caller, nil
	}
	tenant := rule.TenantOf(instance)
	if d, ok := s.followed[tenant]; ok {
		caller.Tenant, caller.Role = tenant, d.role
	} else if caller, err = s.cache.resolve(ctx, rule, tenant, newResolution(), readTimeout); err != nil {
		return caller, err
	}
	// The instance may be hidden, and a refusal would tell it from a missing one. The number of streams is limited, so the
	// first membership of each need not be.
	return caller, s.follow(ctx, tenant, caller.Role, len(s.followed) > 0)
}

// ResolveList is like Cache.ResolveList. The stream then depends on that membership.
func (s *Stream) ResolveList(ctx context.Context, rule *access.Rule, filter string) (txn.Caller, error) {
	caller, err := s.cache.ResolveList(ctx, rule, filter)
	if err != nil || !caller.EndUser || rule.Members == nil {
		return caller, err
	}
	return caller, s.follow(ctx, caller.Tenant, caller.Role, true)
}

// Confirm makes the stream depend on the role that a transaction has read in a tenant. It fails if the role has changed since.
func (s *Stream) Confirm(ctx context.Context, tenant, role string) error {
	if s.cache == nil || !s.caller.EndUser {
		return nil
	}
	// A user who is no member has nothing to lose, and can name any number of tenants that do not exist. If it joins one, the
	// transaction runs again, because it has read the missing membership. A removal must end the stream all the same, even
	// if the transaction has seen it before the cache.
	if _, followed := s.followed[tenant]; role == "" && !followed {
		return nil
	}
	if err := s.follow(ctx, tenant, role, true); err != nil {
		return err
	}
	if d, followed := s.followed[tenant]; followed {
		d.confirmed = true
		s.followed[tenant] = d
	}
	return nil
}

// Sweep ends the stream's dependence on the memberships for which it has not asked since the last call.
func (s *Stream) Sweep() {
	for tenant, d := range s.followed {
		if d.used {
			d.used, d.confirmed = false, false
			s.followed[tenant] = d
		} else {
			s.leave(tenant)
		}
	}
}

// follow makes the stream depend on the caller's having a role in a tenant, or none.
func (s *Stream) follow(ctx context.Context, tenant, role string, limited bool) error {
	c := s.cache
	key := c.members.Key(tenant, s.caller.Name)
	d, known := s.followed[tenant]
	switch {
	case key == "":
		return nil
	case known && d.role == role:
		d.used = true
		s.followed[tenant] = d
		return nil
	}
	// A transaction can have seen a newer role than the cache. An old entry could expire before Run has read it again.
	c.mu.Lock()
	e := c.entries[key]
	usable := e != nil && e.role == role && e.asked.age() < lifetime-2*refreshInterval
	c.mu.Unlock()
	if !usable {
		clean, cancel := detached(ctx, readTimeout)
		defer cancel()
		c.share(clean, s.account, key)
	}
	s.leave(tenant)
	c.mu.Lock()
	defer c.mu.Unlock()
	if limited {
		if err := c.checkRoom(s, key); err != nil {
			return err
		}
	}
	e = c.entries[key]
	if !e.isFresh() || e.role != role { // the read was slow, or the role has changed meanwhile
		return errUnknown()
	}
	if e.streams == nil {
		e.streams = map[*Stream]struct{}{}
	}
	e.streams[s] = struct{}{}
	d = dependency{entry: e, key: key, used: true, limited: limited}
	c.addFollower(s, d)
	s.followed[tenant] = d
	return nil
}

func (s *Stream) leave(tenant string) {
	d, ok := s.followed[tenant]
	if !ok {
		return
	}
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	delete(d.streams, s)
	s.cache.removeFollower(s, d)
	delete(s.followed, tenant)
}

// Send sends a message, unless the stream has ended. The message has nothing that was committed after the caller's removal.
func (s *Stream) Send(ctx context.Context, m any) error {
	s.reread(ctx)
	if s.check() != nil {
		return context.Canceled // as the handler's context does. Serve returns the reason
	}
	return s.send(m)
}

// reread reads the memberships on which the stream depends, and ends it unless they are unchanged. The cache may not know of a
// removal yet, but a read that begins after the data was read sees every removal that precedes that data.
func (s *Stream) reread(ctx context.Context) {
	var keys []string
	for _, d := range s.followed {
		if d.role != "" && !d.confirmed {
			keys = append(keys, d.key)
		}
	}
	if len(keys) == 0 {
		return
	}
	s.account.Charge(time.Duration(len(keys)) * refreshPrice)
	clean, cancel := detached(ctx, readTimeout)
	defer cancel()
	var found atomic.Int64
	s.cache.load(clean, keys, func(string) { found.Add(1) }) // another role ends the stream
	if found.Load() < int64(len(keys)) {
		s.cache.mu.Lock()
		defer s.cache.mu.Unlock()
		s.end(errUnknown())
	}
}

// check returns the reason why the stream has ended, or nil. It does not rely on the entry's timer, because a process that
// was frozen can run a handler first.
func (s *Stream) check() error {
	if s.cache == nil {
		return nil
	}
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	for _, d := range s.followed {
		if !d.isFresh() {
			s.end(errUnknown())
		}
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
