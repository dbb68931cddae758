package reference_test

import (
	"fmt"
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
)

func TestEveryCommandIsInAHelpGroup(t *testing.T) {
	for _, c := range rpg(t).Commands() {
		if !c.Hidden && c.GroupID == "" && c.Name() != "sim" && c.Name() != "help" { // sim belongs to the example
			t.Errorf("%s is in no group", c.Name())
		}
	}
}

var (
	// invocation matches the arguments that follow a program's name, up to the end of the command.
	invocation  = regexp.MustCompile(`(?:^\s*(?:\$ )?(?:[A-Z_]+=\S+ )*|bin/|build/|\$\()(rpg|shop|ledger|tpcc|%\[1\]s) ([a-z][^#|&;)]*)`)
	codeSpan    = regexp.MustCompile("`([^`]+)`")
	quotation   = regexp.MustCompile(`(?:^|[ (])"(?:%s |%\[1\]s )?([a-z][^"]*)"`)
	remedy      = regexp.MustCompile(`\b[Rr]un "(?:%s |%\[1\]s )?([a-z][^"]*)"`)
	hasRemedies = regexp.MustCompile(`internal/.*\b(admin|health)/`)
	word        = regexp.MustCompile(`^[a-z][a-z-]*$`)
)

// TestQuotedCommandsExist checks the command lines in the documentation, the deployment files and the messages.
func TestQuotedCommandsExist(t *testing.T) {
	program := rpg(t)
	program.InitDefaultCompletionCmd()
	for _, line := range []string{"process", "txn status ID", "run --http x", "run --set edge.htp=x", "edge serve"} {
		if checkCommand(program, line, true) == nil {
			t.Errorf("%q is accepted", line)
		}
	}
	checked := 0
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && path != root && (d.Name()[0] == '.' || slices.Contains([]string{"node_modules", "build", "testdata"}, d.Name())) {
			return fs.SkipDir
		}
		kinds := []string{".md", ".go", ".service", ".proto", ".js", ".yaml", ".yml"}
		if d.IsDir() || strings.HasSuffix(path, "_test.go") || !slices.Contains(kinds, filepath.Ext(path)) {
			return nil
		}
		text, err := os.ReadFile(path)
		quotedCommands(program, path, text, func(line string, ofRPG bool) {
			checked++
			if err := checkCommand(program, line, ofRPG); err != nil {
				t.Errorf("%s: %q: %v", path, line, err)
			}
		})
		return err
	})
	if err != nil || checked < 500 {
		t.Errorf("checked only %d command lines: %v", checked, err)
	}
}

// quotedCommands calls found with the arguments of each command line in a file, and with whether its program is the rpg.
func quotedCommands(program *cobra.Command, path string, text []byte, found func(line string, ofRPG bool)) {
	invoked := func(line string) {
		for _, m := range invocation.FindAllStringSubmatch(line, -1) {
			if m[1] == "rpg" || m[1] == "%[1]s" || isCommand(program, m[2]) { // other programs have commands of their own
				found(m[2], m[1] == "rpg")
			}
		}
	}
	quoted := func(pattern *regexp.Regexp, line string) {
		for _, m := range pattern.FindAllStringSubmatch(line, -1) {
			if isCommand(program, m[1]) {
				found(m[1], false)
			}
			invoked(m[1])
		}
	}
	if filepath.Ext(path) != ".go" {
		fenced := filepath.Ext(path) != ".md"
		for line := range strings.SplitSeq(string(text), "\n") {
			if strings.HasPrefix(strings.TrimSpace(line), "```") {
				fenced = !fenced
			} else if fenced {
				invoked(line)
				if filepath.Ext(path) != ".md" {
					quoted(quotation, line) // a comment, an alert, or a text of the portal
				}
			} else {
				quoted(codeSpan, line)
			}
		}
		return
	}
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile(path, -1, len(text)), text, nil, 0)
	for call := ""; ; {
		_, kind, literal := s.Scan()
		switch value, _ := strconv.Unquote(literal); {
		case kind == token.EOF:
			return
		case kind == token.STRING && call == "command" && hasRemedies.MatchString(filepath.ToSlash(path)):
			found(value, false) // a remedy of "status"
		case kind == token.STRING:
			for line := range strings.SplitSeq(value, "\n") {
				if strings.HasPrefix(line, "  ") && strings.Contains(filepath.ToSlash(path), "internal/cli/") {
					invoked(line) // an example
				}
				quoted(quotation, line)
				for _, m := range remedy.FindAllStringSubmatch(line, -1) {
					if first := strings.Fields(m[1])[0]; !slices.Contains([]string{"go", "make", "rkcy", "npm", "tpcc"}, first) {
						found(m[1], false)
					}
				}
			}
		}
		if kind != token.LPAREN {
			call = literal
		}
	}
}

// isCommand reports whether a text starts with a top-level command.
func isCommand(program *cobra.Command, text string) bool {
	first, _, _ := strings.Cut(text, " ")
	return child(program, first) != nil
}

func child(parent *cobra.Command, name string) *cobra.Command {
	for _, c := range parent.Commands() {
		if c.Name() == name {
			return c
		}
	}
	return nil
}

// checkCommand returns an error if line has a command, a flag or a key of --set that does not exist. The commands for
// an application's rpcs are known only if ofRPG is true.
func checkCommand(program *cobra.Command, line string, ofRPG bool) error {
	cmd, words := program, strings.Fields(line)
	for ; len(words) > 0 && cmd.HasSubCommands() && word.MatchString(words[0]); words = words[1:] {
		if !ofRPG && (cmd.Name() == "edge" || cmd.Name() == "explain") {
			return nil
		}
		next := child(cmd, words[0])
		if next == nil {
			return fmt.Errorf("%s has no command %s", cmd.CommandPath(), words[0])
		}
		cmd = next
	}
	if len(words) > 0 && words[0] == "…" {
		return nil
	}
	for i, w := range words {
		name, isFlag := strings.CutPrefix(strings.Trim(w, "[],"), "--")
		if name, _, _ = strings.Cut(name, "="); !isFlag || !word.MatchString(name) || name == "help" {
			continue
		}
		if cmd.Flag(name) == nil {
			return fmt.Errorf("%s has no flag --%s", cmd.CommandPath(), name)
		}
		if name == "set" && i+1 < len(words) {
			key, _, _ := strings.Cut(strings.Trim(words[i+1], `'"`), "=")
			if !slices.ContainsFunc(platformfile.Keys(), func(known string) bool { return strings.HasPrefix(key+".", known+".") }) {
				return fmt.Errorf("the platform file has no key %s", key)
			}
		}
	}
	return nil
}
