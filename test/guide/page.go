package guide

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// root is the repository's root directory.
const root = "../.."

// Fence is a fenced code block in a page.
type Fence struct {
	page     string
	Section  string // the heading above it
	line     int
	Language string
	Path     string
	Text     []string
}

func (f Fence) String() string { return fmt.Sprintf("%s:%d", f.page, f.line) }

// Fences returns the code blocks of a page.
func Fences(t *testing.T, page string) (out []Fence) {
	t.Helper()
	file, err := os.Open(filepath.Join(root, page))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = file.Close() }()
	var open *Fence
	var section string
	s := bufio.NewScanner(file)
	for line := 1; s.Scan(); line++ {
		text := s.Text()
		rest, mark := strings.CutPrefix(text, "```")
		switch {
		case mark && open != nil:
			out = append(out, *open)
			open = nil
		case mark:
			language, path, _ := strings.Cut(rest, " ")
			open = &Fence{page: page, Section: section, line: line, Language: language, Path: path}
		case open != nil:
			open.Text = append(open.Text, text)
		case strings.HasPrefix(text, "#"):
			section = strings.TrimLeft(text, "# ")
		}
	}
	if err := s.Err(); err != nil || open != nil {
		t.Fatalf("%s: %v, a fence is open: %v", page, err, open)
	}
	return out
}

var id = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{4}-[78][0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}`)

// answers reports whether a command's actual output matches the output shown in a page. In the
// page, "…" matches any text, or any number of lines if it is on a line by itself. The first
// occurrence of a UUID matches any UUID, and the pair is recorded in ids; later occurrences must
// match the same UUID.
func answers(shown []string, got string, ids map[string]string) bool {
	var pattern strings.Builder
	var named []string
	pattern.WriteString(`(?s)^\s*`)
	text := strings.TrimSpace(strings.Join(shown, "\n"))
	for at := 0; at < len(text); {
		if loc := id.FindStringIndex(text[at:]); loc != nil && loc[0] == 0 {
			name := text[at : at+loc[1]]
			if real, ok := ids[name]; ok {
				pattern.WriteString(regexp.QuoteMeta(real))
			} else {
				pattern.WriteString("(" + id.String() + ")")
				named = append(named, name)
			}
			at += loc[1]
			continue
		}
		if rest, ok := strings.CutPrefix(text[at:], "…\n"); ok && (at == 0 || text[at-1] == '\n') {
			pattern.WriteString(`(?:.*\n)??`) // zero or more lines
			at = len(text) - len(rest)
			continue
		}
		if rest, ok := strings.CutPrefix(text[at:], "…"); ok {
			pattern.WriteString(`.*?`)
			at = len(text) - len(rest)
			continue
		}
		pattern.WriteString(regexp.QuoteMeta(text[at : at+1]))
		at++
	}
	pattern.WriteString(`\s*$`)
	found := regexp.MustCompile(pattern.String()).FindStringSubmatch(got)
	for i, name := range named {
		if found != nil {
			ids[name] = found[i+1]
		}
	}
	return found != nil
}

// exits matches the comment that gives a command's expected exit code.
var exits = regexp.MustCompile(` +# exit ([0-9]+)$`)

var blankLines = regexp.MustCompile(`\n(\s*\n)+`)

// Console runs the commands of a console block and checks their output.
func Console(t *testing.T, f Fence, ids map[string]string, shell func(string) (string, int)) (commands int) {
	t.Helper()
	for i := 0; i < len(f.Text); i++ {
		command, ok := strings.CutPrefix(f.Text[i], "$ ")
		if !ok {
			continue
		}
		end := i + 1
		for end < len(f.Text) && !strings.HasPrefix(f.Text[end], "$ ") {
			end++
		}
		shown := slices.DeleteFunc(slices.Clone(f.Text[i+1:end]), func(s string) bool { return strings.TrimSpace(s) == "" })
		want := 0
		if m := exits.FindStringSubmatch(command); m != nil {
			want, _ = strconv.Atoi(m[1])
			command = strings.TrimSuffix(command, m[0])
		}
		for name, real := range ids {
			command = strings.ReplaceAll(command, name, real)
		}
		out, code := shell(command)
		out = blankLines.ReplaceAllString(out, "\n")
		commands++
		if code != want || len(shown) > 0 && !answers(shown, out, ids) {
			t.Errorf("%v: %s\nexit code %d, want %d\n%s", f, command, code, want, out)
		}
	}
	return commands
}

// Patched applies a diff to text. Lines that start with + are added, lines with - are removed, and
// the others are context. A line "@@" starts the next hunk.
func Patched(text string, diff []string) (string, error) {
	var before, after []string
	flush := func() error {
		old := strings.Join(before, "\n") + "\n"
		if first := strings.Index("\n"+text, "\n"+old); first < 0 {
			return fmt.Errorf("hunk not found:\n%s", old)
		} else if strings.Contains(("\n" + text)[first+1:], "\n"+old) {
			return fmt.Errorf("hunk matches more than once:\n%s", old)
		}
		text = strings.TrimPrefix(strings.Replace("\n"+text, "\n"+old, "\n"+strings.Join(after, "\n")+"\n", 1), "\n")
		before, after = nil, nil
		return nil
	}
	for _, line := range append(slices.Clone(diff), "@@") {
		switch {
		case line == "@@":
			if err := flush(); err != nil {
				return "", err
			}
		case strings.HasPrefix(line, "+"):
			after = append(after, line[1:])
		case strings.HasPrefix(line, "-"):
			before = append(before, line[1:])
		default:
			line = strings.TrimPrefix(line, " ")
			before, after = append(before, line), append(after, line)
		}
	}
	return text, nil
}
