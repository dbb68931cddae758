package upgrade

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/test/internal/release"
)

// The examples use only some of the documented names. Each of the others must remain too, unless an upgrade step says
// that it removes it.
func TestNamesRemain(t *testing.T) {
	t.Parallel()
	r := release.Latest()
	compare := func(t *testing.T, before, after []string) {
		if len(before) < 10 {
			t.Fatalf("found only these names in the release: %q", before)
		}
		if gone := unannounced(before, after, stepsSince(t, r)); len(gone) > 0 {
			t.Errorf("names of release %s are gone. Restore them, or add these lines to an upgrade step in testdata/steps:\n"+
				"Removes: %s", r.Version, strings.Join(gone, "\nRemoves: "))
		}
	}
	for kind, names := range map[string]func(testing.TB, string) []string{"go": goNames, "proto": protoNames, "ts": typeScriptNames} {
		t.Run(kind, func(t *testing.T) { compare(t, names(t, r.Source(t)), names(t, release.Checkout(t))) })
	}
	for name, pkg := range map[string]string{"rkcy": "cmd/rkcy", "rpg": "examples/rpg"} {
		t.Run(name, func(t *testing.T) {
			compare(t, commandNames(t, r.Program(t, pkg), name), commandNames(t, childproc.Build(t, pkg), name))
		})
	}
}

// unannounced returns the names in before that are neither in after nor removed by a step.
func unannounced(before, after []string, steps []step) (gone []string) {
	for _, name := range before {
		removes := func(s step) bool { return slices.Contains(s.removes, name) }
		if !slices.Contains(after, name) && !slices.ContainsFunc(steps, removes) {
			gone = append(gone, name)
		}
	}
	slices.Sort(gone)
	return gone
}

// goNames lists the Go API of a source tree, with its signatures. Package depstest keeps that listing up to date.
func goNames(t testing.TB, root string) (names []string) {
	for line := range strings.Lines(readFile(t, root, "test/depstest/testdata/api.txt")) {
		if !strings.HasPrefix(line, "pkg/rkcyimpl") { // only generated code calls it
			names = append(names, "go "+strings.TrimSpace(line))
		}
	}
	return names
}

// protoNames lists the declarations of the platform's .proto files, and the HTTP paths of their methods. They define the
// options, the keys of the platform file, the frames of a WebSocket, and the platform's services.
func protoNames(t testing.TB, root string) (names []string) {
	for name, d := range readSchema(t, root, platformProtos...) {
		if !strings.HasPrefix(string(name), "rkcy.accounts.") { // its file is internal, and only its paths are documented
			names = append(names, "proto "+string(name))
		}
		method, ok := d.(protoreflect.MethodDescriptor)
		if !ok {
			continue
		}
		rule, _ := proto.GetExtension(method.Options(), annotations.E_Http).(*annotations.HttpRule)
		for _, r := range append([]*annotations.HttpRule{rule}, rule.GetAdditionalBindings()...) {
			for verb, path := range map[string]string{
				"GET": r.GetGet(), "POST": r.GetPost(), "PUT": r.GetPut(), "PATCH": r.GetPatch(), "DELETE": r.GetDelete(),
			} {
				if path != "" {
					names = append(names, "http "+verb+" "+path)
				}
			}
		}
	}
	return names
}

var (
	exportList        = regexp.MustCompile(`(?m)^export (?:type )?\{([^}]*)\}`)
	exportDeclaration = regexp.MustCompile(`(?m)^export (?:async )?(?:function|class|const|interface|type) (\w+)`)
)

// typeScriptNames lists the exports of the TypeScript client.
func typeScriptNames(t testing.TB, root string) (names []string) {
	for _, module := range []string{"index", "react"} {
		text := readFile(t, root, "clients/typescript/src", module+".ts")
		for _, match := range slices.Concat(exportList.FindAllStringSubmatch(text, -1), exportDeclaration.FindAllStringSubmatch(text, -1)) {
			for item := range strings.SplitSeq(match[1], ",") {
				if words := strings.Fields(item); len(words) > 0 { // such as "type A as B"
					names = append(names, "ts "+module+" "+words[len(words)-1])
				}
			}
		}
	}
	return names
}

// commandNames lists the flags of a command, such as "rpg db", and all its subcommands with theirs.
func commandNames(t testing.TB, program, command string) []string {
	names := []string{"cli " + command}
	flags, subcommands := parseHelp(release.Run(t, ".", program, append(strings.Fields(command)[1:], "--help")...))
	for _, flag := range flags {
		names = append(names, "cli "+command+" "+flag)
	}
	for _, sub := range subcommands {
		names = append(names, commandNames(t, program, command+" "+sub)...)
	}
	return names
}

var (
	helpFlag    = regexp.MustCompile(`(?m)^  (?:(-\w), |    )(--[\w-]+)`)
	helpCommand = regexp.MustCompile(`(?m)^  ([\w-]+)`)
)

// parseHelp returns the flags and the subcommands in the output of --help.
func parseHelp(help string) (flags, subcommands []string) {
	_, usage, _ := strings.Cut(help, "\nUsage:\n")
	for _, section := range strings.Split(usage, "\n\n")[1:] {
		switch title, body, _ := strings.Cut(section, "\n"); {
		case strings.HasSuffix(title, "Flags:"):
			for _, match := range helpFlag.FindAllStringSubmatch(body, -1) {
				flags = append(flags, strings.Fields(match[1]+" "+match[2])...)
			}
		case strings.HasSuffix(title, ":") && title != "Examples:" && title != "Aliases:":
			for _, match := range helpCommand.FindAllStringSubmatch(body, -1) {
				subcommands = append(subcommands, match[1])
			}
		}
	}
	return flags, subcommands
}

func TestRenamedFlagIsFound(t *testing.T) {
	names := commandNames(t, release.Latest().Program(t, "examples/rpg"), "rpg db")
	const flag = "cli rpg db backup --wait"
	at := slices.Index(names, flag)
	if at < 0 || !slices.Contains(names, "cli rpg db backup -f") {
		t.Fatalf("flags are missing from %q", names)
	}
	renamed := slices.Replace(slices.Clone(names), at, at+1, "cli rpg db backup --patience")
	if gone := unannounced(names, renamed, nil); !slices.Equal(gone, []string{flag}) {
		t.Errorf("without an upgrade step, found %q, want %q", gone, flag)
	}
	if gone := unannounced(names, renamed, []step{{removes: []string{flag}}}); len(gone) > 0 {
		t.Errorf("with an upgrade step, found %q", gone)
	}
}
