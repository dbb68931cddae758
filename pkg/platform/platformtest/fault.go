package platformtest

import (
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Fault runs before a handler. If it returns an error, the command fails with that error; otherwise
// the handler runs. It may panic or block. Like any error of a handler, its error is final, whatever the code.
// Only for an external call does an error that is not permanent cause a retry.
type Fault func(ctx concern.Context) error

// faults holds the injected faults of a platform.
type faults struct {
	mu    sync.Mutex
	next  int
	known map[int]injected
}

type injected struct {
	concern, command string
	fault            Fault
}

// Inject runs fault before each execution of a command of the named Concern, until the returned
// function is called. The built-in commands are named create, update and delete; read does not
// support faults.
func (p *Platform) Inject(name, command string, fault Fault) (remove func()) {
	p.t.Helper()
	p.checkCommand(name, command)
	f := &p.faults
	f.mu.Lock()
	defer f.mu.Unlock()
	f.next++
	n := f.next
	f.known[n] = injected{name, command, fault}
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.known, n)
	}
}

func (p *Platform) checkCommand(name, command string) {
	p.t.Helper()
	for _, c := range p.cfg.Application.Concerns {
		if c.Name != name {
			continue
		}
		known := []string{txn.CommandCreate, txn.CommandUpdate, txn.CommandDelete}
		for _, own := range c.Commands {
			known = append(known, own.Name)
		}
		if !slices.Contains(known, command) {
			p.t.Fatalf("Concern %s has no command %q that can be made to fail; available commands: %v", name, command, known)
		}
		return
	}
	p.t.Fatalf("the application has no Concern %q", name)
}

// The method of returns the faults injected into a command, oldest first.
func (f *faults) of(name, command string) (out []Fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for n := 1; n <= f.next; n++ {
		if i, ok := f.known[n]; ok && i.concern == name && i.command == command {
			out = append(out, i.fault)
		}
	}
	return out
}

func (f *faults) check(ctx concern.Context, command string) error {
	for _, fault := range f.of(ctx.Concern(), command) {
		if err := fault(ctx); err != nil {
			return err
		}
	}
	return nil
}

// within returns a copy of app whose handlers run the injected faults first.
func (f *faults) within(app node.Application) node.Application {
	app.Concerns = slices.Clone(app.Concerns)
	for i := range app.Concerns {
		d := &app.Concerns[i]
		d.Commands = slices.Clone(d.Commands)
		for k, c := range d.Commands {
			if c.External != nil {
				o := *c.External
				o.Call = func(ctx concern.Call, instance, payload proto.Message) (proto.Message, error) {
					if err := f.check(ctx.Step(), c.Name); err != nil {
						return nil, err
					}
					return c.External.Call(ctx, instance, payload)
				}
				d.Commands[k].External = &o
				continue
			}
			d.Commands[k].Run = func(ctx concern.Context, instance, payload proto.Message) (proto.Message, error) {
				if err := f.check(ctx, c.Name); err != nil {
					return nil, err
				}
				return c.Run(ctx, instance, payload)
			}
		}
		create, update, remove := d.ValidateCreate, d.ValidateUpdate, d.ValidateDelete
		d.ValidateCreate = func(ctx concern.Context, in proto.Message) error {
			if err := f.check(ctx, txn.CommandCreate); err != nil || create == nil {
				return err
			}
			return create(ctx, in)
		}
		d.ValidateUpdate = func(ctx concern.Context, before, after proto.Message) error {
			if err := f.check(ctx, txn.CommandUpdate); err != nil || update == nil {
				return err
			}
			return update(ctx, before, after)
		}
		d.ValidateDelete = func(ctx concern.Context, before proto.Message) error {
			if err := f.check(ctx, txn.CommandDelete); err != nil || remove == nil {
				return err
			}
			return remove(ctx, before)
		}
	}
	return app
}
