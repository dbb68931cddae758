package platformfile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protofile"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/base/weborigin"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Validate reports all errors in the configuration. Server addresses may be missing, because flags
// or embedded servers can supply them later; see CheckServers.
func (c Config) Validate() error { return c.check().Err() }

// CheckServers reports missing server addresses, in the same form as Validate. The storage targets
// given as arguments are not used by this process, and need no address.
func (c Config) CheckServers(unused ...string) error {
	k := &checker{source: c.source}
	if c.GetKafka().GetBootstrap() == "" {
		k.errorf("kafka.bootstrap", "is missing; set a broker's host:port here or in %s", EnvKafkaBootstrap)
	}
	for i, t := range c.GetStorage().GetTargets() {
		if t.GetDsn() == "" && !slices.Contains(unused, t.GetName()) {
			k.errorf(fmt.Sprintf("storage.targets[%d].dsn", i),
				"is missing; set postgres://user:password@host:port/database here or, for the primary, in %s", EnvPostgresDSN)
		}
	}
	return k.errs.Err()
}

// CheckConcerns reports the Concerns in the file that the program does not define,
// in the same form as Validate. Call it before publishing, because a published
// Concern cannot be removed.
func (c Config) CheckConcerns(program string, defined []string) error {
	k := &checker{source: c.source}
	for i, f := range c.GetConcerns() {
		name := f.GetName()
		if !slices.Contains(defined, name) {
			k.errorf(fmt.Sprintf("concerns[%d].name", i), "%s has no Concern %q%s; available Concerns: %s",
				program, name, suggest.Hint(name, defined), strings.Join(defined, ", "))
		}
	}
	return k.errs.Err()
}

// CheckCalls validates the method of each schedule and source with the given callback, and reports
// the callback's errors in the same form as Validate. For a source, the callback receives a nil
// request. A schedule's job must be one of jobs.
func (c Config) CheckCalls(call func(method string, request []byte, bySchedule bool) error, jobs []string) error {
	k := &checker{source: c.source}
	for i, s := range c.GetSchedules() {
		if name := s.GetJob(); name != "" && !slices.Contains(jobs, name) {
			k.errorf(fmt.Sprintf("schedules[%d].job", i),
				"this program has no job %q%s; list it in Application.Jobs", name, suggest.Hint(name, jobs))
		}
		if s.GetMethod() == "" {
			continue
		}
		request, err := Request(s, time.Time{})
		if err == nil {
			err = call(s.GetMethod(), request, true)
		}
		if err != nil {
			k.errorf(fmt.Sprintf("schedules[%d].method", i), "%v", err)
		}
	}
	for i, s := range c.GetSources() {
		if err := call(s.GetMethod(), nil, false); err != nil {
			k.errorf(fmt.Sprintf("sources[%d].method", i), "%v", err)
		}
	}
	return k.errs.Err()
}

// CheckMissed reports the schedules that do not say what to do about missed runs, in the same form as Validate. It is
// not part of Validate, because format version 1 made the setting optional: a schedule that is published without it,
// or that comes from a backup, keeps the meaning "once".
func (c Config) CheckMissed(published []*platformv1.Schedule) error {
	k := &checker{source: c.source}
	for i, s := range c.GetSchedules() {
		publishedWithout := func(p *platformv1.Schedule) bool { return p.GetName() == s.GetName() && p.Missed == nil }
		if s.Missed == nil && !slices.ContainsFunc(published, publishedWithout) {
			k.errorf(fmt.Sprintf("schedules[%d].missed", i), "is missing; say what happens to the runs that an outage delays: "+
				"all makes up each one, as billing needs; once makes up only the latest; skip drops them")
		}
	}
	return k.errs.Err()
}

type checker struct {
	source *protofile.File
	errs   protofile.Faults
}

func (k *checker) errorf(path, format string, args ...any) {
	f := k.source.At(path)
	f.Message = fmt.Sprintf(format, args...)
	k.errs = append(k.errs, f)
}

// check checks the rules declared in the schema, and then the constraints that rules cannot
// express.
func (c Config) check() protofile.Faults {
	k := &checker{source: c.source}
	k.message(c.ProtoReflect(), "")
	k.kafka(c)
	k.concerns(c.GetConcerns())
	k.cutReport(c)
	k.changeHandlers(c)
	k.events(c.GetEvents())
	k.targets(c.GetStorage().GetTargets())
	k.edge(c.GetEdge())
	k.schedules(c.GetSchedules())
	k.sources(c.GetSources())
	return k.errs
}

// message checks the fields of m against their rules, recursively.
func (k *checker) message(m protoreflect.Message, path string) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		fd := fields.Get(i)
		at := strings.TrimPrefix(path+"."+fd.TextName(), ".")
		rule, _ := proto.GetExtension(fd.Options(), platformv1.E_Rule).(*platformv1.Rule)
		switch value := m.Get(fd); {
		case fd.IsMap():
			value.Map().Range(func(name protoreflect.MapKey, v protoreflect.Value) bool {
				k.value(at+"."+name.String(), v.String(), rule)
				return true
			})
		case fd.IsList() && fd.Message() != nil:
			for j := range value.List().Len() {
				k.message(value.List().Get(j).Message(), fmt.Sprintf("%s[%d]", at, j))
			}
		case fd.Message() != nil:
			if m.Has(fd) {
				k.message(value.Message(), at)
			}
		case m.Has(fd):
			k.value(at, value.String(), rule)
		case rule.GetRequired() && !fd.HasDefault():
			k.errorf(at, "is missing; expected %s", rule.GetForm())
		}
	}
}

// value checks a scalar, in its text form, against a rule.
func (k *checker) value(path, text string, rule *platformv1.Rule) {
	if p := rule.GetPattern(); p != "" && !regexp.MustCompile("^(?:"+p+")$").MatchString(text) {
		k.errorf(path, "%q is not valid; expected %s", text, rule.GetForm())
	}
	if words := rule.GetOneOf(); len(words) > 0 && !slices.Contains(words, text) {
		k.errorf(path, "%q is not valid; expected one of %s", text, strings.Join(words, ", "))
	}
	for _, r := range []struct {
		limits string
		parse  func(string) (int64, error)
	}{
		{rule.GetRange(), func(s string) (int64, error) { return strconv.ParseInt(s, 10, 64) }},
		{rule.GetDuration(), func(s string) (int64, error) { d, err := quantity.ParseDuration(s); return int64(d), err }},
		{rule.GetSize(), quantity.ParseSize},
	} {
		if r.limits == "" {
			continue
		}
		low, high, _ := strings.Cut(r.limits, " to ")
		least, bad := r.parse(low)
		most, worse := r.parse(high)
		if n, err := r.parse(text); errors.Join(err, bad, worse) != nil {
			k.errorf(path, "%v", errors.Join(err, bad, worse))
		} else if n < least || n > most {
			k.errorf(path, "%s is out of range; expected %s", text, r.limits)
		} else if err := quantity.CheckNotMonths(text); err != nil && high == "forever" { // such a setting is a retention
			k.errorf(path, "%v", err)
		}
	}
}

// partitionReportBytes bounds the size of an rkcyv1.PartitionReport, without the name of its Concern.
const partitionReportBytes = 80

// cutReport checks that the cut report of a worker that owns all partitions fits in a message.
func (k *checker) cutReport(c Config) {
	size, partitions := 0, 0
	for _, own := range c.GetConcerns() {
		n := min(int(own.GetPartitions()), 4096) // a higher number is reported as out of range
		size, partitions = size+n*(len(own.GetName())+partitionReportBytes), partitions+n
	}
	limit := int(quantity.Size(c.GetKafka().GetMaxMessageBytes()))
	if limit >= kafka.MinMessageBytes && size > kafka.PayloadBytes(limit) {
		k.errorf("concerns",
			"a report on %d partitions can have %d bytes, which does not fit in kafka.max_message_bytes; use fewer partitions",
			partitions, size)
	}
}

// reservedSettings lists the librdkafka settings that the platform's guarantees depend on.
var reservedSettings = []string{
	"bootstrap.servers", "acks", "request.required.acks", "enable.idempotence", "transactional.id", "isolation.level",
	"enable.auto.commit", "auto.commit.enable", "enable.auto.offset.store", "group.id", "group.protocol",
	"partition.assignment.strategy", "partitioner", "message.max.bytes", "batch.size", "fetch.max.bytes",
}

func (k *checker) kafka(c Config) {
	if addresses := c.GetKafka().GetBootstrap(); addresses != "" {
		for address := range strings.SplitSeq(addresses, ",") {
			k.address("kafka.bootstrap", strings.TrimSpace(address), false)
		}
	}
	for _, name := range reservedSettings {
		if _, set := c.GetKafka().GetExtra()[name]; set {
			k.errorf("kafka.extra."+name, "is set by the platform and cannot be changed")
		}
	}
	// Validate only the combination of settings. Not every machine that reads the platform file has
	// the certificate files or the password, so they are checked when a client is created.
	s := c.Security()
	for _, file := range []*string{&s.CAFile, &s.CertFile, &s.KeyFile} {
		if *file != "" {
			*file = "."
		}
	}
	if s.Username+s.PasswordFile != "" && s.Password == "" {
		s.Password = "from elsewhere"
	}
	s.PasswordFile = ""
	s.Token = func(context.Context) (string, time.Time, error) { return "", time.Time{}, nil } // the application adds it later
	err := s.Validate()
	if several, ok := errors.AsType[interface {
		error
		Unwrap() []error
	}](err); ok {
		for _, one := range several.Unwrap() {
			k.errorf("kafka.security", "%v", one)
		}
	} else if err != nil {
		k.errorf("kafka.security", "%v", err)
	}
}

// address checks a host:port address. A listen address may omit the host and use port 0.
func (k *checker) address(path, address string, listen bool) {
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" && !listen {
		k.errorf(path, "%q is not an address; write it as host:port", address)
		return
	}
	low := 1
	if listen {
		low = 0
	}
	if n, err := strconv.Atoi(port); err != nil || n < low || n > 65535 {
		k.errorf(path, "%q has an invalid port; expected %d to 65535", address, low)
	}
}

// unique reports duplicate names in a list.
func (k *checker) unique(list string, names []string) {
	for i, name := range names {
		if first := slices.Index(names, name); name != "" && first < i {
			k.errorf(fmt.Sprintf("%s[%d].name", list, i), "%q is already the name of %s[%d]", name, list, first)
		}
	}
}

func (k *checker) concerns(concerns []*platformv1.Concern) {
	names := make([]string, len(concerns))
	for i, c := range concerns {
		names[i] = c.GetName()
		if names[i] == topology.ReservedConcern {
			k.errorf(fmt.Sprintf("concerns[%d].name", i), "%q is reserved for platform-wide topics", names[i])
		}
		var commands []string
		for _, command := range c.GetExternalCommands() {
			commands = append(commands, command.GetName())
		}
		k.unique(fmt.Sprintf("concerns[%d].external_commands", i), commands)
	}
	k.unique("concerns", names)
}

// changeHandlers checks that no storage target has the name of a change handler, because pauses and metrics identify
// both by name.
func (k *checker) changeHandlers(c Config) {
	handlers := map[string]bool{}
	for _, d := range c.definitions {
		for _, h := range d.changeHandlers {
			handlers[h.GetName()] = true
		}
	}
	for i, t := range c.GetStorage().GetTargets() {
		if handlers[t.GetName()] {
			k.errorf(fmt.Sprintf("storage.targets[%d].name", i), "%s is also the name of a change handler; rename one of them", t.GetName())
		}
	}
}

func (k *checker) events(e *platformv1.Events) {
	var names []string
	for i, t := range e.GetTopics() {
		if names = append(names, t.GetName()); strings.HasPrefix(t.GetName(), "rkcy.") {
			k.errorf(fmt.Sprintf("events.topics[%d].name", i), "the prefix rkcy. is reserved for the platform's topics")
		}
	}
	k.unique("events.topics", names)
	if e.GetSchemaRegistry() == "" {
		return
	}
	if u, err := url.Parse(e.GetSchemaRegistry()); err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		k.errorf("events.schema_registry", "is not a URL such as https://registry:8081")
	}
	if e.GetFormat() != "protobuf" {
		k.errorf("events.schema_registry", "needs format: protobuf, because only protobuf events use a schema registry; "+
			"set events.format to protobuf, or remove schema_registry")
	}
}

func (k *checker) targets(targets []*platformv1.Target) {
	names, primaries := make([]string, len(targets)), 0
	for i, t := range targets {
		names[i] = t.GetName()
		k.dsn(fmt.Sprintf("storage.targets[%d].dsn", i), t.GetDsn())
		if t.GetRole() == RolePrimary {
			primaries++
			if primaries == 2 {
				k.errorf(fmt.Sprintf("storage.targets[%d].role", i),
					"is a second primary; exactly one target is the primary, so set role: secondary on the others")
			}
		}
	}
	if len(targets) > 0 && primaries == 0 {
		k.errorf("storage.targets", "has no primary; set role: primary on exactly one target")
	}
	k.unique("storage.targets", names)
}

func (k *checker) schedules(schedules []*platformv1.Schedule) {
	names := make([]string, len(schedules))
	for i, s := range schedules {
		names[i] = s.GetName()
		if _, err := ParseCalendar(s.GetCron(), s.GetTimeZone()); err != nil && s.GetCron() != "" {
			k.errorf(fmt.Sprintf("schedules[%d].cron", i), "%v", err)
		}
		switch {
		case s.GetJob() == "" && s.GetMethod() == "":
			k.errorf(fmt.Sprintf("schedules[%d].method", i), "is required, in the form package.Service/Method, unless job is set")
		case s.GetJob() != "" && (s.GetMethod() != "" || s.GetRequest() != nil || s.GetTimeField() != ""):
			k.errorf(fmt.Sprintf("schedules[%d].job", i), "a schedule that runs a job has no method, request or time_field; remove them")
		}
		if _, given := s.GetRequest().GetFields()[s.GetTimeField()]; given {
			k.errorf(fmt.Sprintf("schedules[%d].time_field", i),
				"the schedule's request also sets %s, which each run fills with its scheduled time; remove it from the request",
				s.GetTimeField())
		}
	}
	k.unique("schedules", names)
}

func (k *checker) sources(sources []*platformv1.Source) {
	names := make([]string, len(sources))
	for i, s := range sources {
		names[i] = s.GetName()
		if _, _, _, _, _, own := topology.ParseTopic(s.GetTopic()); own {
			k.errorf(fmt.Sprintf("sources[%d].topic", i), "%s belongs to a platform; a source must read an external topic", s.GetTopic())
		}
	}
	k.unique("sources", names)
}

// dsn checks the syntax of a connection string. Its errors must not quote the string, which may
// contain a password.
func (k *checker) dsn(path, dsn string) {
	const form = "write it as postgres://user:password@host:port/database or as host=… port=… user=… dbname=…"
	if dsn == "" {
		return
	}
	if !strings.Contains(dsn, "://") {
		if !strings.Contains(dsn, "=") {
			k.errorf(path, "is not a connection string; %s", form)
		}
		return
	}
	u, err := url.Parse(dsn)
	switch {
	case err != nil:
		k.errorf(path, "is not a valid URL; %s", form)
	case u.Scheme != "postgres" && u.Scheme != "postgresql":
		k.errorf(path, "has the scheme %q; %s", u.Scheme, form)
	}
}

func (k *checker) edge(e *platformv1.Edge) {
	k.address("edge.http", e.GetHttp(), true)
	k.address("edge.grpc", e.GetGrpc(), true)
	for i, o := range e.GetAllowedOrigins() {
		if o != "*" && !weborigin.Valid(o) {
			k.errorf(fmt.Sprintf("edge.allowed_origins[%d]", i), "%q is not an origin; expected scheme://host[:port] or \"*\"", o)
		}
	}
	for i, p := range e.GetTrustedProxies() {
		_, notRange := netip.ParsePrefix(p)
		if _, notAddr := netip.ParseAddr(p); notRange != nil && notAddr != nil {
			k.errorf(fmt.Sprintf("edge.trusted_proxies[%d]", i), "%q is not an IP address or a range such as 10.0.0.0/8", p)
		}
	}
	for i, issuer := range e.GetAuth().GetIssuers() {
		if issuer.GetRoleClaim() != "" && len(issuer.GetRoles()) == 0 {
			k.errorf(fmt.Sprintf("edge.auth.issuers[%d].role_claim", i),
				"needs roles, which says what values of the claim grant a role, as in roles: {support: viewer, sre: operator}")
		}
	}
	callers := make([]string, len(e.GetCallers()))
	for i, l := range e.GetCallers() {
		path := fmt.Sprintf("edge.callers[%d]", i)
		callers[i] = l.GetCaller()
		if slices.Index(callers, callers[i]) < i {
			k.errorf(path+".caller", "%q already has an entry", callers[i])
		}
		k.issuedName(path+".caller", callers[i], e.GetAuth().GetIssuers())
		if l.Burst != nil && l.Rate == nil {
			k.errorf(path+".burst", "requires a rate; set rate in the same entry, or remove burst")
		}
		kind, from, _ := strings.Cut(callers[i], ":")
		if l.BudgetMs != nil && kind != budget.User && kind != budget.Anonymous {
			k.errorf(path+".budget_ms", "applies only to end users and anonymous users; limit other callers with rate or share")
		} else if l.GetBudgetMs() > 0 && l.BudgetMs != nil && l.Rate == nil {
			k.errorf(path+".budget_ms", "needs a rate next to it, because an entry replaces the default rate; "+
				"to keep that, add rate: 100, burst: 500")
		}
		if (kind == "address" || kind == budget.Anonymous) && from != "*" {
			a, notAddr := netip.ParseAddr(from)
			if p, err := netip.ParsePrefix(from); (notAddr != nil || !a.Is4() && !a.IsLoopback()) &&
				(err != nil || !p.Addr().Is6() || p.Bits() != 64 || p != p.Masked()) {
				k.errorf(path+".caller", "%q is not an IPv4 address or an IPv6 /64 network such as 2001:db8::/64", from)
			}
		}
	}
	switch t := e.GetTls(); {
	case t.GetCert() == "" && t.GetKey() != "":
		k.errorf("edge.tls.cert", "is missing; set both cert and key")
	case t.GetCert() != "" && t.GetKey() == "":
		k.errorf("edge.tls.key", "is missing; set both cert and key")
	case t.GetClientCa() != "" && t.GetCert() == "":
		k.errorf("edge.tls.client_ca", "needs cert and key, which are missing")
	}
}

// issuedName checks that a caller who is identified by a token is named with its issuer. Its limits would otherwise
// never apply.
func (k *checker) issuedName(path, caller string, issuers []*platformv1.Issuer) {
	kind, name, _ := strings.Cut(caller, ":")
	if len(issuers) == 0 || name == "*" || !slices.Contains([]string{"user", "tenant", "jwt"}, kind) {
		return
	}
	prefix := func(i *platformv1.Issuer) string { return cmp.Or(i.GetName(), i.GetUrl()) + "|" }
	if !slices.ContainsFunc(issuers, func(i *platformv1.Issuer) bool { return strings.HasPrefix(name, prefix(i)) }) {
		k.errorf(path, "%q matches no caller; put the name of the issuer first, as in %q", caller, kind+":"+prefix(issuers[0])+name)
	}
}
