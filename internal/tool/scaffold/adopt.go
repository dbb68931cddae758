package scaffold

import (
	"context"
	"errors"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/internal/tool/importer"
)

// table is the data for the templates about one imported table.
type table struct {
	// Message, Concern and Key name the table's message, its Concern and its key field.
	Message, Concern, Key string
	// GoName is the name of the message in Go.
	GoName string
	// Scope qualifies the names of the table's requests, if another table's methods would hide them.
	Scope string
	// Path is the first segment of the table's HTTP paths, after /v1/.
	Path string
	// Segments is "=**" if the key has several columns and thus spans several path segments, and otherwise empty.
	Segments string
	// Reads is false for an insert-only table.
	Reads bool
}

// Updates reports whether the project's service has an update method.
func (p *project) Updates() bool {
	return slices.ContainsFunc(p.Tables, func(t table) bool { return t.Reads })
}

var (
	separators = regexp.MustCompile(`[^a-z0-9]+`)
	plainPath  = regexp.MustCompile(`^[a-z][a-z0-9_]*$`)
)

// projectName returns the name in args or, if there is none, a name derived from that of the database.
func projectName(args []string, source importer.Config) (string, error) {
	if source.DSN == "" {
		if len(source.Tables)+len(source.Without)+len(source.Accept) > 0 {
			return "", errors.New("--table, --without and --accept require --from")
		}
		return args[0], nil
	}
	cfg, err := pgclient.ParseDSN(source.DSN)
	switch {
	case err != nil:
		return "", err
	case len(args) > 0:
		return args[0], nil
	}
	return strings.Trim(separators.ReplaceAllString(strings.ToLower(cfg.ConnConfig.Database), "-"), "-"), nil
}

// adopt replaces the project's sample with the tables of a database, and prints the importer's report. It writes
// no files.
func (p *project) adopt(ctx context.Context, source importer.Config, stdout io.Writer) error {
	messages, skipped, err := source.Select(ctx)
	if err != nil {
		return err
	}
	file, err := source.File(ctx, messages, p.Module)
	if err != nil {
		return err
	}
	migration, err := importer.Draft(ctx, source.DSN, file)
	if err != nil {
		return err
	}
	p.dsn, p.imported = source.DSN, []compile.File{{Name: path.Join(source.Protos, file.Name), Content: file.Content}}
	if migration != "" {
		p.imported = append(p.imported, compile.File{Name: "db/migrations/00001_import.sql", Content: migration})
	}
	p.addTables(messages)
	report := importer.Report(messages)
	for _, why := range skipped {
		report += "skipped " + why + "\n"
	}
	_, err = io.WriteString(stdout, report+"\n")
	return err
}

func (p *project) addTables(messages []importer.Message) {
	// The platform's own services use these paths.
	paths := []string{"cluster", "instances", "platform", "portal", "read", "transactions", "txns", "ws"}
	for _, m := range messages {
		key := m.Fields[0]
		t := table{
			Message: m.Name, Concern: codegen.ConcernName(m.Name), Key: key.Name, Path: m.Table.Name,
			GoName: codegen.GoName(m.Name), Reads: !m.InsertOnly,
		}
		if !plainPath.MatchString(t.Path) {
			t.Path = t.Concern
		}
		for slices.Contains(paths, t.Path) {
			t.Path += "_rows"
		}
		if len(key.Columns) > 1 {
			t.Segments = "=**"
		}
		// With the tables payments and payment_requests, ReadPaymentRequest is both a message and a method.
		if slices.ContainsFunc(messages, func(other importer.Message) bool { return other.Name == m.Name+"Request" }) {
			t.Scope = "." + p.ProtoPackage + ".v1."
		}
		paths, p.Tables = append(paths, t.Path), append(p.Tables, t)
	}
}
