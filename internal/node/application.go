package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Concern is one part of an application's data model, as the generator makes
// it.
type Concern struct {
	Definition concern.Definition
	Mapping    storage.Mapping
}

// Application is what a program brings to the platform.
type Application struct {
	// Name of the program, as users type it.
	Name     string
	Concerns []Concern
	// ConfigConcerns are small sets that handlers may read. Their names differ
	// from those of Concerns.
	ConfigConcerns []concern.ConfigDefinition
	// Consumers deal with committed changes, in processes with the role storage.
	Consumers []Consumer
	// Services returns what the edge serves. The runner is what its handlers
	// submit transactions with.
	Services func(txn.Runner) []edge.Service
	// Service describes the gRPC service that the command line calls.
	Service protoreflect.ServiceDescriptor
	// OpenAPI is the document of the HTTP mapping, nil if there is none.
	OpenAPI []byte
	// Examples has arguments for the help of commands, by name of the rpc.
	Examples map[string]string
	// Migrations has the files NNNNN_name.sql that make the tables.
	Migrations fs.FS
	// PlatformFile is the platform file that is used when none is named.
	PlatformFile []byte
	// Commands are added to those that every program has.
	Commands []*cobra.Command
	// Embedded is embedded.Servers{} for a program that has "run --embedded". With nil, the program does not
	// contain the development servers.
	Embedded Servers
}

// Servers starts a broker and a database for development. Package embedded implements it.
type Servers interface {
	StartBroker(ctx context.Context, dir, addr string, logger *slog.Logger) (bootstrap string, stop func() error, err error)
	StartDatabase(ctx context.Context, dir string, logger *slog.Logger, progress func(string)) (dsn string, stop func() error, err error)
}

// Consumer is a function that deals with the committed changes of a Concern.
type Consumer struct {
	Name string
	// Message is the type of the Concern's instances.
	Message protoreflect.FullName
	// All: it gets the changes from before it was published, too, as far as the log has them.
	All bool
	Do  func(context.Context, *rkcyv1.Change) error
}

// eventsConsumer is the name of the consumer that publishes events.
const eventsConsumer = "events"

// eventTopics returns the topics of the events that handlers can publish: those of messages in the packages
// of Concerns, and in files that these import.
func (a Application) eventTopics() (topics []string) {
	seen := map[string]bool{}
	var look func(protoreflect.FileDescriptor) bool
	look = func(f protoreflect.FileDescriptor) bool {
		if seen[f.Path()] {
			return true
		}
		seen[f.Path()] = true
		for i := range f.Messages().Len() {
			if topic := processor.EventTopic(f.Messages().Get(i)); topic != "" && !slices.Contains(topics, topic) {
				topics = append(topics, topic)
			}
		}
		for i := range f.Imports().Len() {
			look(f.Imports().Get(i))
		}
		return true
	}
	for _, c := range a.Concerns {
		if c.Definition.New != nil {
			protoregistry.GlobalFiles.RangeFilesByPackage(c.Definition.New().ProtoReflect().Descriptor().ParentFile().Package(), look)
		}
	}
	slices.Sort(topics)
	return topics
}

// consumers returns those of the application, and that of each Concern that publishes events.
func (a Application) consumers() []Consumer {
	out := slices.Clone(a.Consumers)
	if len(a.eventTopics()) > 0 {
		for _, c := range a.Concerns {
			out = append(out, Consumer{Name: eventsConsumer, Message: c.Definition.New().ProtoReflect().Descriptor().FullName(), All: true})
		}
	}
	return out
}

// concernOf returns the name of the Concern whose changes a consumer gets, "" if there is none.
func (a Application) concernOf(c Consumer) string {
	for _, k := range a.Concerns {
		if k.Definition.New != nil && k.Definition.New().ProtoReflect().Descriptor().FullName() == c.Message {
			return k.Definition.Name
		}
	}
	return ""
}

// Validate reports every fault of the application.
func (a Application) Validate() error {
	var faults []error
	if a.Name == "" || len(a.Concerns) == 0 {
		faults = append(faults, errors.New("application: name and Concerns are needed"))
	}
	known := map[string]Concern{}
	for _, c := range a.AllConcerns() {
		name := c.Definition.Name
		faults = append(faults, c.Definition.Validate(), c.Mapping.Validate())
		if name != c.Mapping.Concern {
			faults = append(faults, fmt.Errorf("application: Concern %q has the mapping of %q", name, c.Mapping.Concern))
		}
		if _, twice := known[name]; twice {
			faults = append(faults, fmt.Errorf("application: Concern %q is there twice", name))
		}
		known[name] = c
	}
	for _, c := range a.ConfigConcerns {
		if c.Name == "" || c.New == nil || c.KeyOf == nil {
			faults = append(faults, fmt.Errorf("application: config Concern %q: name, constructor and key function are needed", c.Name))
		}
		if _, twice := known[c.Name]; twice {
			faults = append(faults, fmt.Errorf("application: config Concern %q has the name of another Concern", c.Name))
		}
		known[c.Name] = Concern{}
	}
	for _, c := range a.Concerns {
		for _, r := range c.Definition.References {
			if _, ok := known[r.Concern]; !ok {
				faults = append(faults, fmt.Errorf("application: Concern %q refers to %q, which the application does not have", c.Definition.Name, r.Concern))
			}
		}
		for _, r := range c.Definition.Relations {
			switch parent, ok := known[r.Parent]; {
			case !ok:
				faults = append(faults, fmt.Errorf("application: field %s of Concern %q refers to %q, which the application does not have",
					r.Field, c.Definition.Name, r.Parent))
			case !parent.Mapping.Related:
				faults = append(faults, fmt.Errorf("application: Concern %q refers to %q, whose mapping has no column for that; set Related",
					c.Definition.Name, r.Parent))
			}
		}
	}
	for i, c := range a.Consumers {
		switch {
		case c.Name == eventsConsumer:
			faults = append(faults, fmt.Errorf("application: the consumer %q publishes events; choose another name", c.Name))
		case c.Name == "" || c.Do == nil:
			faults = append(faults, errors.New("application: a consumer needs a name and a function"))
		case a.concernOf(c) == "":
			faults = append(faults, fmt.Errorf("application: consumer %q gets changes of %s, which is the type of no Concern", c.Name, c.Message))
		case slices.ContainsFunc(a.Consumers[:i], func(o Consumer) bool { return o.Name == c.Name && o.Message == c.Message }):
			faults = append(faults, fmt.Errorf("application: consumer %q of %s is there twice", c.Name, c.Message))
		}
	}
	return errors.Join(faults...)
}

// AllConcerns returns the Concerns and, behind each, those that have the values
// of its unique fields.
func (a Application) AllConcerns() []Concern {
	var out []Concern
	topics := append([]string{}, a.eventTopics()...)
	for _, c := range a.Concerns {
		c.Definition.Topics = topics
		c.Definition.Before = slices.ContainsFunc(a.Consumers, func(o Consumer) bool { return a.concernOf(o) == c.Definition.Name })
		out = append(out, c)
		for _, u := range c.Definition.Unique {
			out = append(out, Concern{Definition: u.Definition(), Mapping: storage.UniqueMapping(u.Index, &storage.Values{
				Of: c.Mapping, Field: u.Field, Value: u.Value,
			})})
		}
	}
	return out
}

// Mappings returns the storage mappings of all Concerns.
func (a Application) Mappings() []storage.Mapping {
	var out []storage.Mapping
	for _, c := range a.AllConcerns() {
		out = append(out, c.Mapping)
	}
	return out
}

// Complete adds to a platform file what follows from the application: consumers, and the
// Concerns of unique fields, each like the Concern whose field it is. Every
// platform file of an application has to pass through it before it is
// published.
func (a Application) Complete(cfg platformfile.Config) platformfile.Config {
	for _, c := range a.Concerns {
		for _, u := range c.Definition.Unique {
			cfg = cfg.WithConcernLike(u.Index, c.Definition.Name)
		}
	}
	for _, topic := range a.eventTopics() {
		cfg = cfg.WithEventTopic(topic)
	}
	for _, c := range a.consumers() {
		more := &platformv1.ChangeHandler{Name: &c.Name}
		if c.All {
			more.From = new(platformfile.FromBeginning)
		}
		cfg = cfg.WithChangeHandler(a.concernOf(c), more)
	}
	return cfg
}
