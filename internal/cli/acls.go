package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// newACLs returns the command that prints or creates the Kafka ACLs that each role needs.
func newACLs(app node.Application) *cobra.Command {
	var file fileFlags
	var logs logFlags
	var roles []string
	var principals map[string]string
	var asJSON, apply bool
	cmd := &cobra.Command{
		Use:   "acls",
		Short: "Show or create the Kafka ACLs that each role needs",
		Long: `Show the minimal Kafka ACLs that each process role needs, as kafka-acls commands.

Each role has its own Kafka principal. By default it is User:PLATFORM-ROLE, formed from the
names of the platform and the role; use --principal to choose another.

With --apply, the command creates the ACLs instead of printing them, and keeps existing ACLs.
It connects with the Kafka credentials from the platform file or the environment. Those
credentials must have permission to alter ACLs.

The admin role is for the admin process and for commands that change the platform:
update, replace, repartitioning and dead-letters redrive.`,
		Example: fmt.Sprintf("  %[1]s platform acls\n  %[1]s platform acls --role edge --principal edge=User:CN=edge --json\n"+
			"  %[1]s platform acls --apply", app.Name),
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := file.load(app)
			if err != nil {
				return err
			}
			if len(cfg.GetConcerns()) == 0 {
				return usagef("the ACLs depend on the Concerns; run this command with the application's program")
			}
			acls, err := aclsOf(cfg, roles, principals)
			if err != nil {
				return err
			}
			if apply {
				return applyACLs(cmd, app, &logs, cfg, acls)
			}
			if asJSON {
				return terminal.WriteJSON(cmd.OutOrStdout(), acls)
			}
			return writeACLs(cmd.OutOrStdout(), cfg.GetKafka().GetBootstrap(), acls)
		},
	}
	file.add(cmd, app)
	logs.add(cmd, "error")
	flags := cmd.Flags()
	flags.StringSliceVar(&roles, "role", nil, "include only the ACLs of this role: "+strings.Join(rollout.ACLRoles(), ", ")+" (repeatable)")
	flags.StringToStringVar(&principals, "principal", nil, "Kafka principal of a role, as ROLE=PRINCIPAL (repeatable)")
	flags.BoolVar(&asJSON, "json", false, "print the result as JSON")
	flags.BoolVar(&apply, "apply", false, "create the ACLs instead of printing them")
	_ = cmd.RegisterFlagCompletionFunc("role", cobra.FixedCompletions(rollout.ACLRoles(), cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

func aclsOf(cfg platformfile.Config, roles []string, principals map[string]string) ([]kafka.ACL, error) {
	known := rollout.ACLRoles()
	check := func(flag, role string) error {
		if slices.Contains(known, role) {
			return nil
		}
		return usagef("--%s: %q is not a role%s; valid roles are %s", flag, role, suggest.Hint(role, known), strings.Join(known, ", "))
	}
	for _, r := range roles {
		if err := check("role", r); err != nil {
			return nil, err
		}
	}
	for role, p := range principals {
		if err := check("principal", role); err != nil {
			return nil, err
		}
		if kind, name, ok := strings.Cut(p, ":"); !ok || kind == "" || name == "" || strings.ContainsAny(p, "'\n") {
			return nil, usagef("--principal: %q is not a principal; write it as User:NAME", p)
		}
	}
	if len(roles) == 0 {
		roles = known
	}
	var acls []kafka.ACL
	for _, r := range roles {
		acls = append(acls, rollout.ACLs(cfg, r, cmp.Or(principals[r], "User:"+cfg.GetName()+"-"+r))...)
	}
	return acls, nil
}

// writeACLs prints kafka-acls commands. Resources of one type share a command if a principal may do the same with them.
func writeACLs(out io.Writer, bootstrap string, acls []kafka.ACL) error {
	var resources []kafka.ACL // without an operation
	operations := map[kafka.ACL]string{}
	for _, a := range acls {
		flag := " --operation " + a.Operation
		a.Operation = ""
		if operations[a] == "" {
			resources = append(resources, a)
		}
		operations[a] += flag
	}
	var commands []kafka.ACL // without a name, and with the flags of all operations
	names := map[kafka.ACL]string{}
	for _, r := range resources {
		c := kafka.ACL{Principal: r.Principal, Resource: r.Resource, Prefix: r.Prefix, Operation: operations[r]}
		if names[c] == "" {
			commands = append(commands, c)
		}
		if r.Resource == "cluster" { // there is only one, so the flag takes no name
			names[c] += " --cluster"
		} else {
			names[c] += fmt.Sprintf(" --%s '%s'", r.Resource, r.Name)
		}
	}
	for _, c := range commands {
		flags := c.Operation + names[c]
		if c.Prefix {
			flags += " --resource-pattern-type prefixed"
		}
		if _, err := terminal.Fprintf(out,
			"kafka-acls --bootstrap-server %s --command-config admin.properties --add --allow-principal '%s'%s\n",
			cmp.Or(bootstrap, "HOST:PORT"), c.Principal, flags); err != nil {
			return err
		}
	}
	return nil
}

func applyACLs(cmd *cobra.Command, app node.Application, logs *logFlags, cfg platformfile.Config, acls []kafka.ACL) error {
	logger, err := logs.logger(cmd.ErrOrStderr())
	if err != nil {
		return err
	}
	if cfg.GetKafka().GetBootstrap() == "" {
		return cfg.CheckServers()
	}
	admin, err := kafka.NewAdmin(node.Stream(cfg, app.Name, logger))
	if err != nil {
		return err
	}
	defer admin.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), 30*time.Second)
	defer cancel()
	if _, err := admin.Brokers(ctx); err != nil {
		return err
	}
	if err := admin.CreateACLs(ctx, acls); err != nil {
		return err
	}
	_, err = terminal.Fprintf(cmd.OutOrStdout(), "%d ACLs are set\n", len(acls))
	return err
}
