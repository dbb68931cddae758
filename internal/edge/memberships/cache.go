package memberships

import (
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// lifetime is how long a quiet stream trusts a role, counted from the start of its read. It thus ends or is stale within a
	// second of a removal.
	lifetime = 900 * time.Millisecond
	// refreshInterval is the time between two reads of a membership on which a stream depends.
	refreshInterval = 250 * time.Millisecond
	// readTimeout is how long a request waits for a membership.
	readTimeout = 2 * time.Second
)

// A Source reads instances, and calls each for every key that it could read, possibly concurrently. A missing instance is nil,
// or has version 0. The results must reflect every transaction that was acknowledged before the call. If it cannot read all keys
// at once, it begins with the first.
type Source func(ctx context.Context, concern string, keys []string, each func(key string, instance *rkcyv1.Instance))

// Cache holds the roles that have been read within their lifetime. It is safe for concurrent use. A nil Cache belongs to an
// application without memberships.
type Cache struct {
	members *access.Memberships
	read    Source

	// mu guards the maps, the fields of their values, and those that are marked in each Stream.
	mu      sync.Mutex
	entries map[string]*entry  // by the key of the membership
	lookups map[string]*lookup // the latest one that is still running, by the same key
	// followers has the users whose streams depend on a membership.
	followers map[user]*follower
}

// lookup is a read of one membership, which the requests that need it meanwhile share.
type lookup struct {
	asked moment
	// done is closed once role and found are set.
	done  chan struct{}
	role  string
	found bool
}

// entry is the result of the latest read of a membership. A different role gets another entry.
type entry struct {
	// role is empty if the user is not a member.
	role    string
	version uint64
	// ended is set once the entry has been replaced, and tells why.
	ended error
	// asked is when the read began.
	asked   moment
	expiry  *time.Timer
	streams map[*Stream]struct{}
}

func (e *entry) isFresh() bool { return e != nil && e.asked.age() < lifetime }

// New returns a Cache, or nil if the rules follow no memberships. Its streams need Run.
func New(rules *access.Rules, read Source) *Cache {
	if rules.Memberships() == nil {
		return nil
	}
	return &Cache{
		members: rules.Memberships(), read: read,
		entries: map[string]*entry{}, lookups: map[string]*lookup{}, followers: map[user]*follower{},
	}
}

// resolution is the state of resolving the tenants of one response. It is not safe for concurrent use.
type resolution struct {
	// since is when the response's data had been read. No role counts unless its read began after that.
	since moment
	// paidFor is the key of the first membership that had to be read, or "".
	paidFor string
}

func newResolution() *resolution { return &resolution{since: now()} }

// admitRead returns an error if the caller cannot afford to have a membership read. The first one is part of a request that
// has been admitted. The caller may have chosen thousands more, so its budget is checked for each of those.
func (r *resolution) admitRead(account budget.Account, key string) error {
	if r.paidFor == "" || r.paidFor == key {
		r.paidFor = key
		return nil
	}
	return account.Check()
}

// Resolver returns the Resolver for data that has been read for the caller in ctx, or nil if c is nil. It reads each membership
// anew, so the caller gets nothing that was committed after its removal, and is not turned away just after it has joined.
func (c *Cache) Resolver(ctx context.Context) access.Resolver {
	if c == nil {
		return nil
	}
	r := newResolution()
	return func(rule *access.Rule, instance proto.Message) (txn.Caller, error) {
		return c.resolve(ctx, rule, rule.TenantOf(instance), r, readTimeout)
	}
}

// PatientResolver is like Resolver, but keeps trying until the deadline of ctx.
func (c *Cache) PatientResolver(ctx context.Context) access.Resolver {
	deadline, ok := ctx.Deadline()
	if c == nil || !ok {
		return c.Resolver(ctx)
	}
	r := newResolution()
	return func(rule *access.Rule, instance proto.Message) (txn.Caller, error) {
		pause := supervise.Backoff{Min: 10 * time.Millisecond, Max: refreshInterval}
		for {
			caller, err := c.resolve(ctx, rule, rule.TenantOf(instance), r, time.Until(deadline))
			if err == nil || pause.Wait(ctx) != nil {
				return caller, err
			}
		}
	}
}

// resolve returns the caller in ctx as a rule must see it for the instances of a tenant.
func (c *Cache) resolve(ctx context.Context, rule *access.Rule, tenant string, r *resolution, timeout time.Duration) (txn.Caller, error) {
	caller := access.CallerFrom(ctx)
	if !caller.EndUser || rule.Members == nil {
		return caller, nil
	}
	caller.Tenant, caller.Role = tenant, ""
	key := c.members.Key(tenant, caller.Name)
	if key == "" {
		return caller, nil
	}
	c.mu.Lock()
	if e := c.entries[key]; e != nil && !e.asked.before(r.since) {
		caller.Role = e.role
		c.mu.Unlock()
		return caller, nil
	}
	c.mu.Unlock()

	account := budget.From(ctx)
	if err := r.admitRead(account, key); err != nil {
		return caller, err
	}
	clean, cancel := detached(ctx, timeout)
	defer cancel()
	for clean.Err() == nil {
		l, own := c.share(clean, account, key)
		if l != nil && l.found && !l.asked.before(r.since) {
			caller.Role = l.role
			return caller, nil
		}
		if own { // another request's lookup may only have been canceled, or have begun too early
			break
		}
	}
	return caller, ErrUnconfirmed
}

// detached returns the context for a read on behalf of a request. It ends with the request, but must not inherit its
// values, such as its idempotency key.
func detached(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	clean, cancel := context.WithTimeout(context.Background(), timeout)
	stop := context.AfterFunc(ctx, cancel)
	return clean, func() {
		stop()
		cancel()
	}
}

// share returns a finished lookup that began less than a lifetime before the call, or nil if ctx ends first. own is true if
// the call has made the lookup itself, and has charged the account for it.
func (c *Cache) share(ctx context.Context, account budget.Account, key string) (l *lookup, own bool) {
	c.mu.Lock()
	l = c.lookups[key]
	own = l == nil || l.asked.age() >= lifetime // an older one may be stuck, and its result would have expired
	if own {
		l = &lookup{asked: now(), done: make(chan struct{})}
		c.lookups[key] = l
	}
	c.mu.Unlock()
	if !own {
		select {
		case <-l.done:
			return l, false
		case <-ctx.Done():
			return nil, false
		}
	}
	defer close(l.done)
	account.Charge(budget.KeyPrice)
	c.load(ctx, []string{key}, func(role string) { l.role, l.found = role, true })
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lookups[key] == l { // otherwise it was too slow, and has been replaced
		delete(c.lookups, key)
	}
	return l, true
}

// load reads memberships into the cache, and calls found for each one that it could read.
func (c *Cache) load(ctx context.Context, keys []string, found func(role string)) {
	asked := now()
	c.read(ctx, c.members.Concern, keys, func(key string, instance *rkcyv1.Instance) {
		role := c.members.RoleIn(instance)
		c.store(key, role, instance.GetVersion(), asked)
		found(role)
	})
}

func (c *Cache) store(key, role string, version uint64, asked moment) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[key]
	if e != nil && asked.before(e.asked) { // a later read has overtaken this one
		return
	}
	// While the role was unconfirmed, the user may have left and joined again, and a stream may have withheld data from between.
	mayHaveLeft := e != nil && !e.isFresh() && role != "" && e.version != version
	if e != nil && e.role != role || mayHaveLeft {
		c.replace(e, errChanged(role))
		e = nil
	}
	if e == nil {
		e = &entry{role: role, expiry: time.AfterFunc(lifetime, func() { c.expire(key) })}
		c.entries[key] = e
	}
	e.asked, e.version = asked, version
	e.expiry.Reset(lifetime - asked.age())
}

func (c *Cache) expire(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dropIfUnused(key)
}

// dropIfUnused removes an entry that has expired, unless streams wait for its confirmation. mu must be held, as for replace.
func (c *Cache) dropIfUnused(key string) {
	if e := c.entries[key]; e != nil && !e.isFresh() && len(e.streams) == 0 {
		delete(c.entries, key)
	}
}

// replace tells the streams of an entry that its role no longer holds.
func (c *Cache) replace(e *entry, why error) {
	e.ended = why
	e.expiry.Stop()
	for s := range e.streams {
		s.interrupt(why)
	}
}

// ErrUnconfirmed means that a role cannot be read now, or differs from the one for which the data was read.
var ErrUnconfirmed error = txn.Errorf(errcode.Unavailable, "the caller's membership cannot be confirmed; try again")

// ErrRemoved ends a stream whose caller has been removed from a tenant.
var ErrRemoved error = txn.Errorf(errcode.PermissionDenied, "you are no longer a member of this tenant")

// errChanged returns the error of a stream whose caller now has another role. Clients resume after UNAVAILABLE, and then see
// what that role allows.
func errChanged(role string) error {
	if role == "" {
		return ErrRemoved
	}
	return txn.Errorf(errcode.Unavailable, "the caller's role has changed; resume the stream")
}
