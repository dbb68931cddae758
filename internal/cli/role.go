package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// Values of --role.
const (
	roleProcess = registry.RoleProcess
	roleStorage = "storage"
	roleEdge    = "edge"
	rolePortal  = "portal"
	roleAdmin   = registry.RoleAdmin
)

func roleNames() []string { return []string{roleProcess, roleStorage, roleEdge, rolePortal, roleAdmin} }

// roleFlags make "run" start only some roles.
type roleFlags struct {
	names, concerns, targets []string
	// The remaining flags are hidden; "run --runner process" passes them to its children.
	//
	// untilStdinEnds makes the process exit when its standard input is closed.
	untilStdinEnds bool
	// parentServers selects the parent's embedded servers, whose addresses are in the environment,
	// instead of those in the platform file.
	parentServers bool
}

func (f *roleFlags) add(cmd *cobra.Command, app node.Application, file *fileFlags) {
	flags := cmd.Flags()
	flags.StringSliceVar(&f.names, "role", nil, "run only this role: "+strings.Join(roleNames(), ", ")+" (repeatable)")
	flags.StringSliceVar(&f.concerns, "concern", nil,
		"with --role process, work only on this Concern, which requires active_processors: all;\n"+
			"with --role storage, run only the change handlers of this Concern (repeatable)")
	flags.StringSliceVar(&f.targets, "target", nil, "with --role storage, write only to this storage target (repeatable)")
	flags.BoolVar(&f.untilStdinEnds, "until-stdin-ends", false,
		"exit when standard input is closed, so that a child does not outlive its parent")
	flags.BoolVar(&f.parentServers, "parent-servers", false, "use the embedded broker and database that the parent process started")
	_ = flags.MarkHidden("until-stdin-ends")
	_ = flags.MarkHidden("parent-servers")
	_ = cmd.RegisterFlagCompletionFunc("role", cobra.FixedCompletions(roleNames(), cobra.ShellCompDirectiveNoFileComp))
	completeConcerns(cmd, app)
	completeTargets(cmd, app, file)
}

func (f *roleFlags) has(role string) bool { return slices.Contains(f.names, role) }

// selectRoles returns the roles to run. It rejects the flags that would have no effect on them.
func (f *runFlags) selectRoles(cmd *cobra.Command) (node.Roles, error) {
	r, some := &f.roles, cmd.Flags().Changed("role")
	if some && len(r.names) == 0 {
		return node.Roles{}, usagef("--role is empty; use %s", strings.Join(roleNames(), ", "))
	}
	for _, name := range r.names {
		if !slices.Contains(roleNames(), name) {
			return node.Roles{}, usagef("--role: %q is not a role%s; use %s",
				name, suggest.Hint(name, roleNames()), strings.Join(roleNames(), ", "))
		}
	}
	for _, rule := range []struct {
		flags   string
		allowed bool
		why     string
	}{
		{"runner", !some, "applies only to running all roles; omit it or --role"},
		{"concern", r.has(roleProcess) || r.has(roleStorage), "requires --role process or --role storage"},
		{"target", r.has(roleStorage), "requires --role storage"},
		{"portal portal-grpc portal-host trace-url", !some || r.has(rolePortal),
			"applies only to the portal; omit it, or add --role portal"},
	} {
		for name := range strings.FieldsSeq(rule.flags) {
			if !rule.allowed && cmd.Flags().Changed(name) {
				return node.Roles{}, usagef("--%s %s", name, rule.why)
			}
		}
	}
	if !some {
		roles := node.AllRoles()
		roles.Portal = !f.portal.off()
		return roles, nil
	}
	if f.portal.off() {
		return node.Roles{}, usagef("--portal off contradicts --role portal; omit one of them")
	}
	return node.Roles{
		Processor: r.has(roleProcess), Storage: r.has(roleStorage), Edge: r.has(roleEdge), Portal: r.has(rolePortal),
		Admin: r.has(roleAdmin),
	}, nil
}

// completeConcerns suggests the values of --concern.
func completeConcerns(cmd *cobra.Command, app node.Application) {
	_ = cmd.RegisterFlagCompletionFunc("concern", func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return app.ConcernNames(), cobra.ShellCompDirectiveNoFileComp
	})
}

// completeTargets suggests the values of --target.
func completeTargets(cmd *cobra.Command, app node.Application, file *fileFlags) {
	_ = cmd.RegisterFlagCompletionFunc("target", func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		var names []string
		if cfg, err := file.load(app); err == nil {
			for _, t := range cfg.GetStorage().GetTargets() {
				names = append(names, t.GetName())
			}
		}
		return names, cobra.ShellCompDirectiveNoFileComp
	})
}

// hideInherited omits inherited flags from a command's help.
func hideInherited(cmd *cobra.Command) {
	cmd.SetUsageTemplate(strings.ReplaceAll(cmd.UsageTemplate(), "{{if .HasAvailableInheritedFlags}}", "{{if false}}"))
}

// firstConcern returns a Concern name to use in examples.
func firstConcern(app node.Application) string {
	if len(app.Concerns) == 0 {
		return "CONCERN"
	}
	return app.Concerns[0].Name
}
