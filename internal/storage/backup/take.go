package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/configset"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// brokerTimeout limits the time to read the configuration from the brokers.
const brokerTimeout = 15 * time.Second

// Config describes a backup to take.
type Config struct {
	// Dir is the directory to write. It must be empty or absent.
	Dir      string
	Log      kafka.Config
	Platform platformfile.Config
	// Target is the database to back up.
	Target *pg.Target
	// ConfigConcerns lists the config Concerns of the application.
	ConfigConcerns []configset.Definition
	// Wait limits how long the database may take to apply the transactions that were acknowledged
	// before the call. If it is 0, the database is backed up as it is, even without the brokers.
	Wait time.Duration
	// Connect opens a client of the published platform, which Take closes. It is not called if no
	// partition has an owner.
	Connect func(context.Context, *rkcyv1.PlatformConfig) (client Client, closeClient func(), err error)
	// Progress is called with a description of each step that may take long.
	Progress func(string)
}

// Take writes a backup while the platform continues to run. After a failure, it removes its files.
func Take(ctx context.Context, cfg Config) (*Backup, error) {
	b := &Backup{Dir: cfg.Dir, manifest: manifest{
		Format: format, Began: time.Now().UTC(), Commit: os.Getenv("SOURCE_COMMIT"), Checksums: map[string]string{},
	}}
	if err := b.reserve(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "backup directory: %w", err)
	}
	if err := b.fill(ctx, cfg); err != nil {
		for _, name := range append([]string{manifestFile}, b.Files()...) {
			_ = os.Remove(b.path(name))
		}
		return nil, err
	}
	return b, nil
}

// reserve creates the directory and an empty dump file, so that a concurrent backup to the same
// directory fails.
func (b *Backup) reserve() error {
	if err := os.MkdirAll(b.Dir, 0o700); err != nil {
		return err
	}
	switch entries, err := os.ReadDir(b.Dir); {
	case err != nil:
		return err
	case len(entries) > 0:
		return fmt.Errorf("%s is not empty; name a new directory", b.Dir)
	}
	return b.write(dumpFile, nil)
}

// write creates a file that only its owner can read, and lists it in the manifest.
func (b *Backup) write(name string, content []byte) error {
	file, err := os.OpenFile(b.path(name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	b.manifest.Checksums[name] = ""
	_, err = file.Write(content)
	return errors.Join(err, file.Close())
}

func (b *Backup) fill(ctx context.Context, cfg Config) error {
	before, err := cfg.position(ctx)
	if err != nil {
		return err
	}
	state, files, err := cfg.readLog(ctx, before.Log)
	if err == nil && cfg.Wait > 0 {
		before, err = cfg.await(ctx, state.Current.GetConfig(), before)
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil && cfg.Wait > 0:
		return fmt.Errorf("%w; to back up the database as it is, which may lack acknowledged transactions, use --wait 0", err)
	case err != nil:
		b.manifest.Warnings = append(b.manifest.Warnings, "the backup lacks the platform file and the config Concerns: "+err.Error())
	}
	if cfg.Wait == 0 {
		b.manifest.Warnings = append(b.manifest.Warnings,
			"the backup was taken without waiting, so it may lack transactions that were acknowledged before it began")
	}
	for name, content := range files {
		if err := b.write(name, content); err != nil {
			return err
		}
	}
	if state != nil {
		if err := cfg.updateCopy(ctx, before.Log, state); err != nil {
			b.manifest.Warnings = append(b.manifest.Warnings,
				"the backup may lack the latest pauses and entries of the audit log: "+err.Error())
		}
	}
	cfg.Progress("running pg_dump")
	at, version, err := pg.Dump(ctx, cfg.Target, b.path(dumpFile))
	if err != nil {
		return err
	}
	if at.Log != before.Log || at.CutNumber < before.CutNumber || at.Diverged != before.Diverged {
		return txn.Errorf(errcode.Aborted,
			"the database was restored, recovered or marked as diverged during the backup; check \"status\", and try again")
	}
	if err := cfg.Target.Dumps().CheckClientVersion(ctx, version); txn.CodeOf(err) == errcode.FailedPrecondition {
		b.manifest.Warnings = append(b.manifest.Warnings, "pg_dump is too new for this server: "+err.Error())
	} else if err != nil {
		return err
	}
	b.manifest.setPosition(at)
	b.manifest.DumpVersion = version
	return b.finish()
}

// position returns the position of the database, which must belong to the platform.
func (cfg Config) position(ctx context.Context) (storageapi.Position, error) {
	if err := cfg.Target.Ping(ctx); err != nil {
		return storageapi.Position{}, txn.Errorf(errcode.Unavailable, "%w", err)
	}
	at, err := cfg.Target.Position(ctx)
	switch {
	case err != nil:
	case at.Log == storageapi.Log{}:
		err = txn.Errorf(errcode.FailedPrecondition,
			"no platform has written to the database, so there is nothing to back up; correct its address")
	case at.Log.Platform != cfg.Platform.GetName() || at.Log.Environment != cfg.Platform.GetEnvironment():
		err = txn.Errorf(errcode.FailedPrecondition,
			"the database belongs to %v, not to platform %s in %s; correct its address, or use that platform's file",
			at.Log, cfg.Platform.GetName(), cfg.Platform.GetEnvironment())
	}
	return at, err
}

// updateCopy brings the database's copy of the platform topic up to date, in case no storage process is running.
func (cfg Config) updateCopy(ctx context.Context, log storageapi.Log, state *registry.State) error {
	saved := pg.PlatformCopy{Target: cfg.Target}
	if outdated, err := saved.Outdated(ctx, log.ID, state.Next); !outdated {
		return err
	}
	return saved.Update(ctx, log.ID, state.Durable())
}

// readLog returns the state of the given log's platform topic, and the contents of the platform file
// and the config Concern files, by file name. The database contains neither.
func (cfg Config) readLog(ctx context.Context, log storageapi.Log) (*registry.State, map[string][]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	state, err := registry.Read(ctx, cfg.Log, cfg.Platform.Names())
	if err != nil {
		return nil, nil, err
	}
	published := state.Current.GetConfig()
	if topology.LogOf(published) != log {
		return nil, nil, txn.Errorf(errcode.FailedPrecondition, "the brokers do not have the log of the database, %v", log)
	}
	files := map[string][]byte{}
	files[platformFile], err = cfg.Platform.Export(published)
	if err != nil {
		return nil, nil, err
	}
	latest := map[string]*rkcyv1.ConfigVersion{}
	if err := configset.Read(ctx, cfg.Log, cfg.Platform.Names(), func(v *rkcyv1.ConfigVersion) { latest[v.GetConcern()] = v }); err != nil {
		return nil, nil, err
	}
	for _, d := range cfg.ConfigConcerns {
		if latest[d.Name] == nil {
			continue
		}
		set, err := d.Decode(latest[d.Name])
		if err != nil {
			return nil, nil, err
		}
		var lines []string
		for _, key := range slices.Sorted(maps.Keys(set.Instances)) {
			lines = append(lines, "  "+configset.JSON(set.Instances[key]))
		}
		files[configFile(d.Name)] = []byte("[\n" + strings.Join(lines, ",\n") + "\n]\n")
	}
	return state, files, nil
}

// finish makes the files durable, and then adds the manifest.
func (b *Backup) finish() (err error) {
	for _, name := range b.Files() {
		b.manifest.Checksums[name], err = checksum(b.path(name))
		if err != nil {
			return err
		}
		if err := flush(b.path(name)); err != nil {
			return err
		}
	}
	raw, err := json.MarshalIndent(b.manifest, "", "  ")
	if err != nil {
		return err
	}
	temporary := b.path(manifestFile + ".tmp")
	defer func() { _ = os.Remove(temporary) }()
	if err := errors.Join(os.WriteFile(temporary, append(raw, '\n'), 0o600), flush(temporary)); err != nil {
		return err
	}
	if err := os.Rename(temporary, b.path(manifestFile)); err != nil {
		return err
	}
	return flush(b.Dir)
}

// flush writes a file or directory to stable storage.
func flush(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}
