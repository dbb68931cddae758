package deploy

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

// Version 0.1.0 has copied the stack into each project, and told its users to edit the copy. This file makes sure that
// such an edit, for example the address of another database, is never dropped in silence.

const (
	copiedComposeFile = "compose.yaml"
	makefile          = "GNUmakefile"
)

var goImage = regexp.MustCompile(`golang:\S+`)

// copiedFile returns a file as version 0.1.0 has written it to the project with the given name.
func copiedFile(file, name string) string {
	return strings.NewReplacer("[[.Name]]", name, "[[slice .Toolchain 2]]", "VERSION").Replace(embedded("copied/" + file))
}

// isCopiedDockerfile reports whether a Dockerfile is that of version 0.1.0. The release of Go follows from go.mod.
func isCopiedDockerfile(name, text string) bool {
	words := func(text string) []string { return strings.Fields(goImage.ReplaceAllString(text, "")) }
	return slices.Equal(words(text), words(copiedFile("Dockerfile.tmpl", name)))
}

// updateCopiedFiles replaces the makefile's targets of version 0.1.0, unless the user has changed them, and names the
// copies that are no longer used.
func (s *session) updateCopiedFiles() error {
	if text, err := reload.ReadText("Dockerfile"); err == nil && isCopiedDockerfile(s.name, string(text)) {
		s.step("Dockerfile is not used, because rkcy has a newer one; delete it")
	}
	if text, err := reload.ReadText(copiedComposeFile); err == nil && isCopiedCompose(text) {
		s.step("%s is not used, because rkcy has a newer one; delete it", copiedComposeFile)
	}
	raw, err := reload.ReadText(makefile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	text, old := string(raw), embedded("copied/targets.mk")
	switch {
	case err != nil:
		return err
	case strings.Contains(text, old) && !strings.Contains(text, "\nrollback:"):
		s.step("updated the targets status and backups in %s, and added rollback; commit that file", makefile)
		return os.WriteFile(makefile, []byte(strings.Replace(text, old, embedded("stack/targets.mk"), 1)), 0o600) // the mode stays
	case strings.Contains(text, "compose cp backup:"):
		s.step(`%s copies backups in a way that "make status" does not notice; `+
			`use "go tool rkcy backup", "status" and "rollback"`, makefile)
	}
	return nil
}

// isCopiedCompose tells our compose file from one that the project has for another purpose.
func isCopiedCompose(text []byte) bool {
	return strings.Contains(string(text), "x-program:") || strings.Contains(string(text), "${IMAGE")
}

// checkCopiedCompose returns an error if the project has an edited copy of the compose file. The error shows where the
// edits belong.
func checkCopiedCompose(name string) error {
	text, err := reload.ReadText(copiedComposeFile)
	if errors.Is(err, fs.ErrNotExist) || err == nil && !isCopiedCompose(text) {
		return nil
	}
	if err != nil {
		return err
	}
	original, err := parseCompose([]byte(copiedFile("compose.yaml.tmpl", name)))
	if err != nil {
		return err
	}
	edited, err := parseCompose(text)
	if err != nil {
		return fmt.Errorf("%s: %w", copiedComposeFile, err)
	}
	var e edits
	e.compare(original, edited)
	if len(e.override)+len(e.environment)+len(e.notes) == 0 {
		return nil
	}
	return fmt.Errorf("rkcy has a compose file of its own, and would ignore your changes to %s. Move them as follows, "+
		"and then delete that file.%s", copiedComposeFile, e.advice())
}

// parseCompose returns a compose file without its extensions, which have been merged into the services.
func parseCompose(text []byte) (file map[string]any, err error) {
	err = yaml.UnmarshalWithOptions(text, &file, yaml.AllowDuplicateMapKey()) // services override merged keys
	maps.DeleteFunc(file, func(key string, _ any) bool { return strings.HasPrefix(key, "x-") })
	return file, err
}

// edits are the changes to a copied compose file, sorted by where they belong.
type edits struct {
	override    map[string]any
	environment map[string]any
	// notes describes those that need the user's judgment.
	notes []string
}

func (e *edits) compare(original, edited map[string]any) {
	e.environment = map[string]any{}
	e.override = e.difference("", original, edited)
}

// difference returns the keys of the map at path that an override needs.
func (e *edits) difference(path string, original, edited map[string]any) map[string]any {
	changed := map[string]any{}
	for _, key := range slices.Sorted(maps.Keys(original)) {
		if _, ok := edited[key]; !ok {
			e.note("You have removed %s. To remove it again, set it to !reset null in %s.", path+key, overrideFile)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(edited)) {
		before, existed := original[key]
		after := edited[key]
		if existed && reflect.DeepEqual(before, after) || e.relocate(path, key, before, after) {
			continue
		}
		switch old := before.(type) {
		case map[string]any:
			if now, ok := after.(map[string]any); ok {
				if nested := e.difference(path+key+".", old, now); len(nested) > 0 {
					changed[key] = nested
				}
				continue
			}
		case []any:
			// Compose replaces a command, but appends to any other list.
			if now, ok := after.([]any); ok && !slices.Contains([]string{"command", "entrypoint", "test"}, key) {
				after = e.addedElements(path+key, old, now)
			}
		case string:
			if now, ok := after.(string); ok && path+key == "services.app.command" {
				after = now + " --portal-grpc ${PORTAL_GRPC}"
			}
		}
		changed[key] = after
	}
	return changed
}

func (e *edits) addedElements(path string, before, after []any) []any {
	lacks := func(list []any) func(any) bool {
		return func(a any) bool {
			return !slices.ContainsFunc(list, func(b any) bool { return reflect.DeepEqual(a, b) })
		}
	}
	if slices.ContainsFunc(before, lacks(after)) {
		e.note("You have removed an element of %s. To replace the whole list, mark it with !override in %s.", path, overrideFile)
	}
	isNew := lacks(before)
	return slices.DeleteFunc(slices.Clone(after), func(a any) bool { return !isNew(a) })
}

// relocate handles the edits that do not belong in the override, and reports whether this is one. Most are in our own
// scripts and configuration files, whose old copies would hide all our later fixes.
func (e *edits) relocate(path, key string, before, after any) bool {
	isProgram := slices.Contains([]string{"services.app.environment.", "services.cli.environment.", "services.backup.environment."}, path)
	switch {
	case isProgram && key == trustedProxiesVariable:
		e.note("List your proxies under trusted_proxies in %s, without the servers: %v", settingsFile, after)
	case isProgram && !strings.Contains(fmt.Sprint(after), "$"): // only Compose expands variables
		e.environment[key] = after
	case path+key == "services.kafka.environment.SETTINGS":
		e.note("Put these settings into services.kafka.environment.EXTRA_SETTINGS in %s:%s", overrideFile, changedLines(before, after))
	case path+key == "services.kafka.entrypoint":
		e.note("Put your options for Java into services.kafka.environment.EXTRA_JAVA_OPTIONS in %s:%s",
			overrideFile, changedLines(before, after))
	case path+key == "services.caddy.environment.CADDYFILE":
		e.note("Put directives for your domain into services.caddy.environment.EXTRA_DIRECTIVES in %s, and further sites "+
			"into EXTRA_SITES. Trusted proxies belong in %s. You have changed these lines:%s",
			overrideFile, settingsFile, changedLines(before, after))
	case path+key == "services.backup.entrypoint":
		e.note("Set the interval and a bucket under backups in %s. You have changed these lines:%s",
			settingsFile, changedLines(before, after))
	default:
		return false
	}
	return true
}

// changedLines returns the lines that only one of two values has, each after a line break.
func changedLines(before, after any) (text string) {
	old, now := strings.Split(fmt.Sprint(before), "\n"), strings.Split(fmt.Sprint(after), "\n")
	for _, line := range old {
		if !slices.Contains(now, line) {
			text += "\n    # instead of: " + strings.TrimSpace(line)
		}
	}
	for _, line := range now {
		if !slices.Contains(old, line) {
			text += "\n    " + strings.TrimSpace(line)
		}
	}
	return text
}

// note adds a note, once: an edit of x-program appears in three services.
func (e *edits) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(e.notes, text) {
		e.notes = append(e.notes, text)
	}
}

func (e *edits) advice() (text string) {
	add := func(file string, content map[string]any) {
		encoded, _ := yaml.MarshalWithOptions(content, yaml.UseLiteralStyleIfMultiline(true)) // it has just been decoded
		text += "\n\nAdd this to " + file + ":\n"
		for line := range strings.Lines(string(encoded)) {
			text += "\n    " + strings.TrimSuffix(line, "\n")
		}
	}
	if len(e.environment) > 0 {
		add(settingsFile, map[string]any{"environment": e.environment})
	}
	if len(e.override) > 0 {
		add(overrideFile, e.override)
	}
	for _, note := range e.notes {
		text += "\n\n" + note
	}
	return text
}
