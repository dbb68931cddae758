package node

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Application is a platform.Application with the methods that derive the parts of a node from it.
type Application platform.Application

// Concern is identical to platform.Concern.
type Concern = rkcyimpl.Concern

// Service is identical to platform.Service.
type Service = service.Definition

// AllFunctions returns the application's own functions, and those of its services and jobs.
func (a Application) AllFunctions() []txn.Function {
	all := slices.Concat(a.Functions, jobrun.Functions(a.ValidJobs()))
	for _, s := range a.Services {
		all = append(all, s.Functions...)
	}
	return all
}

// MainService returns the first service with a descriptor, or the zero value. The command line calls its methods.
func (a Application) MainService() Service {
	for _, s := range a.Services {
		if s.Descriptor != nil {
			return s
		}
	}
	return Service{}
}

// FunctionSet returns the functions of a valid application.
func (a Application) FunctionSet() txnfunc.Set {
	set, _ := txnfunc.NewSet(a.Rules().CheckingResponses(a.AllFunctions())...) // Validate reports the error
	return set
}

// Rules returns the visibility rules of a valid application.
func (a Application) Rules() *access.Rules {
	rules, _ := access.NewRules(a.Concerns...) // Validate reports the error
	return rules
}

// eventsHandler is the name of the built-in change handler that publishes events.
const eventsHandler = "events"

// eventTopics returns the sorted topics of the events that handlers can publish. It finds event
// messages in the protobuf packages of the Concerns and in the files that those packages import.
func (a Application) eventTopics() (topics []string) {
	seen := map[string]bool{}
	var visit func(protoreflect.FileDescriptor) bool
	visit = func(f protoreflect.FileDescriptor) bool {
		if seen[f.Path()] {
			return true
		}
		seen[f.Path()] = true
		for i := range f.Messages().Len() {
			if topic := datamodel.EventTopic(f.Messages().Get(i)); topic != "" && !slices.Contains(topics, topic) {
				topics = append(topics, topic)
			}
		}
		for i := range f.Imports().Len() {
			visit(f.Imports().Get(i))
		}
		return true
	}
	for _, c := range a.Concerns {
		if c.New != nil {
			protoregistry.GlobalFiles.RangeFilesByPackage(c.New().ProtoReflect().Descriptor().ParentFile().Package(), visit)
		}
	}
	slices.Sort(topics)
	return topics
}

// changeHandlers returns the application's change handlers and, if it has events, an event publisher for
// each Concern.
func (a Application) changeHandlers() []platform.ChangeHandler {
	out := slices.Clone(a.ChangeHandlers)
	if len(a.eventTopics()) > 0 {
		for _, c := range a.Concerns {
			message := c.New().ProtoReflect().Descriptor().FullName()
			out = append(out, platform.ChangeHandler{Name: eventsHandler, Message: message, All: true})
		}
	}
	return out
}

// handlerName matches the names of change handlers, which become part of the names of consumer groups.
var handlerName = regexp.MustCompile(`^[a-z][a-z0-9-]{0,29}$`)

// concernOf returns the name of the Concern whose changes c receives, or "" if there is none.
func (a Application) concernOf(c platform.ChangeHandler) string {
	for _, k := range a.Concerns {
		if k.New != nil && k.New().ProtoReflect().Descriptor().FullName() == c.Message {
			return k.Name
		}
	}
	return ""
}

// Validate returns an error that lists every problem with the application.
func (a Application) Validate() error {
	var errs []error
	if a.Name == "" || len(a.Concerns) == 0 {
		errs = append(errs, errors.New("application: Name and at least one Concern are required"))
	}
	_, err := txnfunc.NewSet(a.AllFunctions()...)
	_, jobErr := jobrun.Bind(a.Jobs, a.Concerns)
	_, ruleErr := access.NewRules(a.Concerns...)
	errs = append(errs, err, jobErr, ruleErr)
	known := map[string]Concern{}
	for _, c := range a.AllConcerns() {
		name := c.Name
		errs = append(errs, c.Validate(), c.Mapping.Validate())
		if _, twice := known[name]; twice {
			errs = append(errs, fmt.Errorf("application: Concern %q is listed twice", name))
		}
		known[name] = c
	}
	for _, c := range a.ConfigConcerns {
		if c.Name == "" || c.New == nil || c.KeyOf == nil {
			errs = append(errs, fmt.Errorf("application: config Concern %q: Name, New and KeyOf are required", c.Name))
		}
		if _, twice := known[c.Name]; twice {
			errs = append(errs, fmt.Errorf("application: config Concern %q has the name of another Concern", c.Name))
		}
		known[c.Name] = Concern{}
	}
	for _, c := range a.Concerns {
		for _, r := range c.References {
			if _, ok := known[r.Concern]; !ok {
				errs = append(errs, fmt.Errorf("application: Concern %q refers to %q, which the application does not have",
					c.Name, r.Concern))
			}
		}
	}
	for i, c := range a.ChangeHandlers {
		isSame := func(o platform.ChangeHandler) bool { return o.Name == c.Name && o.Message == c.Message }
		switch {
		case c.Name == eventsHandler:
			errs = append(errs, fmt.Errorf(
				"application: the change handler name %q is reserved for publishing events; choose another name", c.Name))
		case c.Name == "" || c.Do == nil:
			errs = append(errs, errors.New("application: a change handler needs a name and a function"))
		case !handlerName.MatchString(c.Name):
			errs = append(errs, fmt.Errorf("application: the change handler name %q is not valid; "+
				"use 1 to 30 lower-case letters, digits and hyphens, a letter first", c.Name))
		case a.concernOf(c) == "":
			errs = append(errs,
				fmt.Errorf("application: change handler %q handles changes to %s, which is not the type of any Concern",
					c.Name, c.Message))
		case slices.ContainsFunc(a.ChangeHandlers[:i], isSame):
			errs = append(errs, fmt.Errorf("application: change handler %q of %s is listed twice", c.Name, c.Message))
		}
	}
	return errors.Join(errs...)
}

// AllConcerns returns each Concern, followed by its index Concerns, and at the end the Concern of the jobs.
func (a Application) AllConcerns() []Concern {
	var out []Concern
	topics := append([]string{}, a.eventTopics()...)
	for _, c := range a.Concerns {
		c = datamodel.WithReferrers(c, a.Concerns)
		c.Topics = topics
		c.Before = slices.ContainsFunc(a.ChangeHandlers, func(o platform.ChangeHandler) bool { return a.concernOf(o) == c.Name })
		out = append(out, c)
		for _, u := range c.Unique {
			index := datamodel.UniqueConcern(u)
			index.Mapping = storageapi.UniqueMapping(u.Index, &rkcyimpl.IndexSource{Of: c.Mapping, Field: u.Field, Value: u.Value})
			out = append(out, index)
		}
		for _, x := range c.Indexes {
			index := datamodel.IndexConcern(x, c)
			index.Mapping = storageapi.ListMapping(x.Name,
				&rkcyimpl.IndexSource{Of: c.Mapping, Value: x.Value, Order: x.Order, Layout: x.Layout})
			out = append(out, index)
		}
	}
	if len(a.Jobs) > 0 {
		out = append(out, jobrun.Concern())
	}
	return out
}

// ConcernNames returns the names of AllConcerns.
func (a Application) ConcernNames() (names []string) {
	for _, c := range a.AllConcerns() {
		names = append(names, c.Name)
	}
	return names
}

// Mappings returns the storage mappings of all Concerns.
func (a Application) Mappings() []rkcyimpl.Mapping {
	var out []rkcyimpl.Mapping
	for _, c := range a.AllConcerns() {
		out = append(out, c.Mapping)
	}
	return out
}

// Signatures returns the messages that the application stores besides those of its mappings.
func (a Application) Signatures() []pg.Signature {
	return pg.Signatures(a.AllFunctions(), a.Concerns, a.ConfigConcerns)
}

// Complete returns cfg with the entries that can be derived from the application: Concerns, change handlers,
// event topics, partition keys, visibility rules, and the index Concerns. An index Concern gets the settings of the
// Concern that it indexes. Call Complete on every platform file before publishing it.
func (a Application) Complete(cfg platformfile.Config) platformfile.Config {
	cfg = cfg.Clone()
	for _, c := range a.Concerns {
		cfg = cfg.WithConcern(c.Name)
	}
	for _, c := range a.AllConcerns() {
		if m := c.Mapping; m.Index != nil {
			cfg = cfg.WithIndex(m.Concern, m.Index.Of.Concern, topology.IndexLayout(m.Index))
		} else if c.Name == jobrun.ConcernName && len(a.Concerns) > 0 {
			cfg = cfg.WithConcernLike(c.Name, a.Concerns[0].Name)
		}
		cfg = cfg.WithPartitionKey(c.Name, c.PartitionKey)
	}
	terms := map[string][]string{}
	for _, c := range a.Concerns {
		terms[c.Name] = visibilityOf(datamodel.WithReferrers(c, a.Concerns))
	}
	cfg = cfg.WithVisibility(terms).WithKafkaToken(a.KafkaToken)
	for _, topic := range a.eventTopics() {
		cfg = cfg.WithEventTopic(topic)
	}
	for _, c := range a.changeHandlers() {
		cfg = cfg.WithChangeHandler(a.concernOf(c), c.Name, c.All)
	}
	return cfg
}

// visibilityOf returns the terms of a Concern's visibility rule, or nil if that is invalid.
func visibilityOf(c Concern) []string {
	rule, err := access.NewRule(c)
	if err != nil {
		return nil
	}
	return rule.Terms(c.New().ProtoReflect().Descriptor())
}

// Fits checks that the application can run on the published platform, which may have further Concerns. The error lists
// each Concern and change handler that has not been published, each index or partition key that differs, and each
// visibility rule that is too loose.
func Fits(app Application, p *rkcyv1.PlatformConfig) error {
	var errs []error
	for _, c := range app.AllConcerns() {
		if published, err := topology.ConcernOf(p, c.Name); err != nil {
			errs = append(errs,
				fmt.Errorf("the published platform has no Concern %q; run %s platform update",
					c.Name, app.Name))
		} else if of := published.GetIndexOf(); of != "" && (c.Mapping.Index == nil || c.Mapping.Index.Of.Concern != of) {
			errs = append(errs,
				fmt.Errorf("the published Concern %q is an index of %s, but %s defines another Concern with that name%s",
					c.Name, of, app.Name, topology.IndexRemedy(published)))
		} else if of == "" && c.Mapping.Index != nil { // it would have no phase, so older programs could write without it
			errs = append(errs, fmt.Errorf("the Concern %q was not published as an index of %s; run %s platform update",
				c.Name, c.Mapping.Index.Of.Concern, app.Name))
		} else if published.GetIndexLayout() != topology.IndexLayout(c.Mapping.Index) {
			errs = append(errs, fmt.Errorf("the published platform has another definition of index %s; "+
				"run the program that published it, or %s platform update", c.Name, app.Name))
		} else if err := topology.CheckPartitionKey(published, c.PartitionKey); err != nil {
			errs = append(errs, err)
		} else if by := access.Looser(visibilityOf(c), published.GetVisibility(), c.New().ProtoReflect().Descriptor()); by != nil {
			errs = append(errs, fmt.Errorf("the visibility rule of %s allows end users more than the published one (%s); "+
				"run the release that has published it or, to allow that, %s platform update", c.Name, strings.Join(by, " "), app.Name))
		}
	}
	for _, h := range app.changeHandlers() {
		if c, err := topology.ConcernOf(p, app.concernOf(h)); err == nil && topology.ChangeHandlerOf(c, h.Name) == nil {
			errs = append(errs, fmt.Errorf("the published platform has no change handler %q of %s; run %s platform update",
				h.Name, c.GetName(), app.Name))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	return nil
}
