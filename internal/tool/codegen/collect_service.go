package codegen

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// providedCommands holds the names of every Concern's built-in commands, and rules holds the names
// of a handler's optional validation methods. User-defined commands cannot use these names.
var (
	providedCommands = map[string]bool{"create": true, "read": true, "update": true, "delete": true, "upsert": true, "ensure": true}
	rules            = map[string]bool{"ValidateCreate": true, "ValidateUpdate": true, "ValidateDelete": true}
)

// service adds the commands of a service to its Concern. Several services may
// share a Concern.
func (c *collector) service(s *protogen.Service, file *fileModel, byMessage map[string]*concernModel) {
	if !proto.HasExtension(s.Desc.Options(), rkcyv1.E_Commands) {
		for _, m := range s.Methods {
			if proto.HasExtension(m.Desc.Options(), rkcyv1.E_Command) {
				c.errorf(m.Desc, "option (rkcy.v1.command) is valid only in a command service; "+
					"mark the service with option (rkcy.v1.commands).concern, or remove the method option")
			}
		}
		return
	}
	options := proto.GetExtension(s.Desc.Options(), rkcyv1.E_Commands).(*rkcyv1.CommandsOptions)
	concern := byMessage[options.GetConcern()]
	switch {
	case concern == nil:
		c.errorf(s.Desc, "option (rkcy.v1.commands).concern is %q, but must name a Concern message of the same file; %s",
			options.GetConcern(), file.knownConcerns())
		return
	case concern.config:
		c.errorf(s.Desc, "%s is a config Concern, which is read-only and has no commands; remove the option", options.GetConcern())
		return
	}
	for _, m := range s.Methods {
		c.method(m, concern)
		if slices.Contains(options.GetRetired(), string(m.Desc.Name())) {
			c.errorf(m.Desc, "a command of this name is retired in option (rkcy.v1.commands); choose another name")
		}
	}
}

// knownConcerns lists a file's Concerns for error messages. It omits config Concerns, which do not
// take part in transactions.
func (f *fileModel) knownConcerns() string {
	var known []string
	for _, k := range f.concerns {
		if !k.config {
			known = append(known, string(k.message.Desc.Name()))
		}
	}
	if len(known) == 0 {
		return "it has none"
	}
	return "it has " + strings.Join(known, ", ")
}

func (c *collector) method(m *protogen.Method, concern *concernModel) {
	name := string(m.Desc.Name())
	switch {
	case m.Desc.IsStreamingClient() || m.Desc.IsStreamingServer():
		c.errorf(m.Desc, "a command takes one message and returns one; remove the \"stream\" keyword")
	case providedCommands[strings.ToLower(name)]:
		c.errorf(m.Desc, "create, read, update, upsert, ensure and delete are provided for every Concern; choose another name")
	case m.GoName == "ScheduleCall", m.GoName == "CancelCall":
		c.errorf(m.Desc, "ScheduleCall and CancelCall are provided for every Concern; choose another name")
	case m.GoName == "AsCaller", m.GoName == "RequireRole", m.GoName == "Visibility":
		c.errorf(m.Desc, "RequireRole, AsCaller and Visibility are reserved for the methods that apply a visibility rule; "+
			"choose another name")
	case rules[m.GoName]:
		c.errorf(m.Desc, "ValidateCreate, ValidateUpdate and ValidateDelete are reserved for a handler's optional "+
			"validation methods; choose another name")
	}
	for _, other := range concern.commands {
		if other.method.GoName == m.GoName {
			c.errorf(m.Desc, "the handler's method %s is already generated for rpc %s.%s (%s); choose another name",
				m.GoName, other.method.Parent.Desc.Name(), other.method.Desc.Name(), position(other.method.Desc))
			return
		}
	}
	c.rejectPassword(m)
	options, _ := proto.GetExtension(m.Desc.Options(), rkcyv1.E_Command).(*rkcyv1.CommandOptions)
	cmd := commandModel{method: m, options: options, readOnly: options.GetReadOnly()}
	if options.GetNoCompensation() {
		cmd.compensation = []string{"NoCompensation: true"}
	}
	cmd.outside = c.outside(m, options)
	concern.commands = append(concern.commands, cmd)
}

// outside parses a command's external call options. It returns nil if there are none.
func (c *collector) outside(m *protogen.Method, options *rkcyv1.CommandOptions) *outsideModel {
	o := options.GetExternal()
	if o == nil {
		return nil
	}
	if options.GetReadOnly() {
		c.errorf(m.Desc, "a command that makes external calls never changes the instance; remove read_only")
	}
	duration := func(name, text string) time.Duration {
		d, err := time.ParseDuration(text)
		if text != "" && (err != nil || d < time.Millisecond || d > txn.MaxTimeout) {
			c.errorf(m.Desc, "external.%s is %q, but must be a duration from 1ms to %v, such as 90s or 10m", name, text, txn.MaxTimeout)
		}
		return d
	}
	out := &outsideModel{
		within: duration("within", o.GetWithin()), timeout: duration("timeout", o.GetTimeout()),
		backoff: duration("backoff", o.GetBackoff()), maxBackoff: duration("max_backoff", o.GetMaxBackoff()),
		bestEffort: o.GetBestEffort(),
	}
	defaultWithin := txnlimit.DefaultWithin
	if out.bestEffort {
		defaultWithin = txnlimit.DefaultBestEffortWithin
		if options.GetCompensation() != "" || options.GetNoCompensation() {
			c.errorf(m.Desc, "a best-effort command needs no compensation; remove \"compensation\" and \"no_compensation\"")
		}
	}
	within := cmp.Or(out.within, defaultWithin)
	if out.timeout > within {
		c.errorf(m.Desc, "external.timeout (per call) must not exceed external.within (%v for all attempts)", within)
	}
	if out.backoff >= within && within > 0 {
		c.errorf(m.Desc, "external.backoff must be less than external.within (%v), or the call is never retried", within)
	}
	if out.maxBackoff > 0 && out.backoff > out.maxBackoff {
		c.errorf(m.Desc, "external.backoff must not exceed external.max_backoff")
	}
	return out
}
