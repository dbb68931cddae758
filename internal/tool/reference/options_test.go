package reference_test

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Options returns the reference page for the commands and flags of the given programs.
func Options(programs ...*cobra.Command) string {
	var b strings.Builder
	b.WriteString(`# Commands and options

Made from the source by ` + "`go test ./internal/tool/reference -update`" + `; a test fails when this page is stale. ` +
		"`--help`" + ` says the same. ` + "`rpg`" + ` is the
example: a program of yours has the same commands, but for those of its own service below ` + "`edge`, `txn explain` and `sim`" + `.

Exit codes: 0 done, 2 wrong usage, 3 refused, 4 unavailable, 130 interrupted before it served, 1 anything else.
`)
	for _, root := range programs {
		root.InitDefaultCompletionCmd()
		fmt.Fprintf(&b, "\n## %s\n", root.Name())
		walk(root, func(c *cobra.Command) { command(&b, c) })
	}
	return b.String()
}

// walk calls fn for each visible, runnable command in the tree of c.
func walk(c *cobra.Command, fn func(*cobra.Command)) {
	if c.Hidden || c.Name() == "help" || c.Name() == "completion" {
		return
	}
	if !c.HasSubCommands() || c.Use != c.Name() && c.ValidArgsFunction != nil { // an rpc, such as "trade", can also have subcommands
		fn(c)
	}
	for _, child := range c.Commands() {
		walk(child, fn)
	}
}

func command(b *strings.Builder, c *cobra.Command) {
	c.InitDefaultHelpFlag()
	fmt.Fprintf(b, "\n### %s\n\n%s.\n\n```\n%s\n```\n", c.CommandPath(), strings.TrimSuffix(c.Short, "."), c.UseLine())
	var rows []string
	add := func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" {
			return
		}
		name, usage := pflag.UnquoteUsage(f)
		flag := "--" + f.Name
		if f.Shorthand != "" {
			flag = "-" + f.Shorthand + ", " + flag
		}
		if name != "" {
			flag += " " + name
		}
		value := f.DefValue
		switch {
		case f.Value.Type() == "bool" && value == "false", value == "[]", value == "0s" && f.Value.Type() == "duration", value == "0":
			value = ""
		}
		if value != "" {
			value = code(value)
		}
		rows = append(rows, fmt.Sprintf("| %s | %s | %s |\n", code(flag), value, cell(usage)))
	}
	c.LocalFlags().VisitAll(add)
	// Otherwise the command rejects inherited flags, and its help omits them.
	if strings.Contains(c.UsageTemplate(), "HasAvailableInheritedFlags") {
		c.InheritedFlags().VisitAll(add)
	}
	if len(rows) > 0 {
		b.WriteString("\n| | default | |\n|---|---|---|\n" + strings.Join(rows, ""))
	}
}

func code(s string) string { return "`" + cell(s) + "`" }

// cell escapes text for a cell of a Markdown table.
func cell(s string) string {
	return strings.ReplaceAll(strings.Join(strings.Fields(s), " "), "|", `\|`)
}
