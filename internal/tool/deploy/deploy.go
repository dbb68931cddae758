package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
)

// deployment is one run of "rkcy deploy". Its steps are:
//
//  1. build the image, find out what the servers have, and upload the secrets;
//  2. start the brokers and the database, or leave them running;
//  3. check the new version against the platform, which changes nothing;
//  4. take a backup, after restoring the database if it is lost;
//  5. migrate the database and publish the configuration, both of which the previous version tolerates;
//  6. replace the program on one server after another;
//  7. start the other services, take another backup, and copy it off the server.
//
// The previous version runs until step 6, and runs again if that fails. Every step can be repeated, so the remedy for an
// interruption is another run.
type deployment struct {
	*session

	// restore names the backup to start from, or is "".
	restore string

	commit string
	// found has the state in which the deployment has found each server.
	found []serverState
	// safetyBackup is the name of the first server's backup from step 4, or "".
	safetyBackup string
}

type serverState struct {
	inventory
	shelf shelf
}

// isInUse reports whether the server has data, even if its containers have been removed.
func (s serverState) isInUse() bool {
	return s.containers["app"].exists() || len(s.shelf.backups) > 0 || s.shelf.restored
}

func (d *deployment) isUpgrade() bool { return slices.ContainsFunc(d.found, serverState.isInUse) }

func (d *deployment) deploy(ctx context.Context) error {
	d.commit = projectCommit(ctx)
	if err := errors.Join(d.checkBucketKey(), d.checkRestoreSource()); err != nil {
		return err
	}
	if err := d.updateCopiedFiles(); err != nil {
		return err
	}
	for _, step := range []func(context.Context) error{
		d.inspect, d.build, d.checkServers, d.checkSecrets, d.shareSecrets, d.checkFirstStart, d.startServers,
		d.restoreBackup, d.checkProxy, d.checkRelease, d.backUpFirst, d.recordRelease, d.publish, d.recordRelease,
	} {
		if err := step(ctx); err != nil {
			if d.isUpgrade() {
				return fmt.Errorf("%w\nthe previous version was not replaced", err)
			}
			return err
		}
	}
	if err := d.replace(ctx); err != nil {
		return err
	}
	if err := d.finish(ctx); err != nil {
		return fmt.Errorf("the new version is running, but: %w", err)
	}
	d.step("deployed commit %s to https://%s", d.commit, d.Domain)
	return nil
}

func (d *deployment) inspect(ctx context.Context) error {
	all, err := d.inventories(ctx)
	for _, has := range all {
		d.found = append(d.found, serverState{inventory: has})
	}
	return err
}

// build builds the image on each server. Only then can we look into its volumes.
func (d *deployment) build(ctx context.Context) (err error) {
	for i := range d.Servers {
		e, found := d.on(i, nextTag), &d.found[i]
		d.step("building the image at %s; the first build takes some minutes", e.host)
		if err := buildImage(ctx, e, d.name, d.commit, d.image(nextTag)); err != nil {
			return fmt.Errorf("build the image: %w", err)
		}
		found.shelf, err = e.shelf(ctx)
		if err != nil {
			return err
		}
		// "rkcy compose" needs an image to look into a first deployment that fails.
		if !found.isInUse() || found.images[currentTag] == "" {
			if err := d.tag(ctx, i, d.image(nextTag), currentTag); err != nil {
				return err
			}
		}
		found.images, err = e.images(ctx, d.name)
		if err != nil {
			return err
		}
	}
	return nil
}

// checkServers refuses a deployment that does not fit what the servers have.
func (d *deployment) checkServers(context.Context) error {
	// The settings are in Git, so an older commit brings older ones.
	first := d.found[0].containers
	deployed := strings.Count(first["kafka"].Config.Labels[networkLabel], ",") + 1
	switch {
	case deployed > len(d.Servers):
		return fmt.Errorf("the deployment has %d servers, but %s lists %d; keep the newest version of that file, even for an older commit",
			deployed, settingsFile, len(d.Servers))
	case first["bucket"].exists() && d.Backups.Bucket == "":
		return fmt.Errorf("the server copies its backups to a bucket, but %s names none; keep the newest version of that file, "+
			`or run "go tool rkcy compose rm --stop --force bucket", and empty the bucket yourself`, settingsFile)
	case len(d.Servers) > 1 && !d.isUpgrade():
		return fmt.Errorf("all servers are new; deploy with only the first in %s, and without a replication_factor in %s, "+
			"and add the others afterwards", settingsFile, platformFile)
	case d.restore == "", !d.isUpgrade():
		return nil
	}
	return errors.New(`--restore is only for the loss of all servers, and these still have data that is newer than the backup; ` +
		`deploy without it, which also replaces a lost server or database, or use "rkcy undo" after a bad release`)
}

// checkSecrets compares our secrets with those of the first server that has any, which are the newest.
func (d *deployment) checkSecrets(ctx context.Context) error {
	// Nothing has used the secrets that a refused first deployment has left. They must not take the place of the real ones.
	if !d.isUpgrade() && !d.found[0].containers["postgres"].exists() {
		return nil
	}
	for i := range d.Servers {
		theirs, err := d.on(i, nextTag).secrets(ctx)
		if err != nil {
			return err
		}
		if len(theirs) > 0 {
			return checkSecrets(i, theirs)
		}
	}
	return nil
}

func (d *deployment) shareSecrets(ctx context.Context) error {
	created, err := d.createSecrets()
	if err != nil {
		return fmt.Errorf("create the secrets: %w", err)
	}
	if len(created) > 0 {
		d.step("created new secrets; keep a copy of %s/ and %s in a safe place, because a restore needs them", secretsDir, adminKeyFile)
	}
	return d.uploadSecrets(ctx, nextTag)
}

func (d *deployment) startServers(ctx context.Context) error {
	d.step("updating and starting Kafka and PostgreSQL")
	// A broker becomes healthy only once most of them can talk to each other, so these must not wait for one another.
	var atOnce, inTurn []int
	for i, found := range d.found {
		if err := d.on(i, nextTag).compose(ctx, "pull", "--ignore-buildable"); err != nil {
			return fmt.Errorf("pull the images at %s: %w", d.Servers[i].Docker, err)
		}
		if kafka := found.containers["kafka"]; kafka.isRunning() && !d.hasMoved(kafka) {
			inTurn = append(inTurn, i)
		} else {
			atOnce = append(atOnce, i)
		}
	}
	for _, i := range atOnce {
		if err := d.on(i, nextTag).start(ctx, "kafka"); err != nil {
			return err
		}
	}
	for _, i := range slices.Concat(atOnce, inTurn) {
		services := []string{"kafka"}
		if i == 0 {
			services = append(services, "postgres")
		}
		e := d.on(i, nextTag)
		if err := e.up(ctx, services...); err != nil {
			return err
		}
		// On its first start, PostgreSQL's image edits configuration files without syncing them. After a power loss, they
		// could be corrupt.
		if err := e.once(ctx, "--entrypoint", "sync", "cli", "-f", "secrets"); err != nil {
			return fmt.Errorf("sync the volumes: %w", err)
		}
	}
	return d.reconnect(ctx)
}

// hasMoved reports whether a container uses other addresses or certificates than it should.
func (d *deployment) hasMoved(c container) bool {
	return c.exists() && c.Config.Labels[networkLabel] != d.network()
}

// reconnect restarts the previous version where it has lost touch with the brokers, so that it keeps running even if the
// new one fails its checks.
func (d *deployment) reconnect(ctx context.Context) error {
	for i, found := range d.found {
		if !d.hasMoved(found.containers["app"]) {
			continue
		}
		e := d.on(i, currentTag)
		d.step("reconnecting the running version at %s", e.host)
		if err := e.startApp(ctx); err != nil { // the new version may be the fix for that
			_, _ = fmt.Fprintln(d.stdout, "warning:", terminal.Lines(err.Error()))
		}
		if i == 0 {
			if err := e.up(ctx, "caddy"); err != nil {
				return err
			}
		}
	}
	return nil
}

// backUpFirst takes the backups from which the release can be undone. The version that is running takes them, so that
// they name its commit.
func (d *deployment) backUpFirst(ctx context.Context) error {
	var options []string
	for i, found := range d.found {
		if !found.isInUse() {
			continue
		}
		e := d.on(i, currentTag)
		d.step("taking a backup at %s before the migrations", e.host)
		name, err := e.takeBackup(ctx, beforeRelease, options...)
		if err != nil && options == nil {
			if err := d.restoreLostDatabase(ctx); err != nil {
				return err
			}
			// This release may be the fix for whatever holds the database back. The log has what the backup then lacks.
			options = []string{"--wait", "0"}
			name, err = e.takeBackup(ctx, beforeRelease, options...)
		}
		if err != nil {
			return err
		}
		if i == 0 {
			d.safetyBackup = name
		}
	}
	return nil
}

func (d *deployment) publish(ctx context.Context) error {
	d.step("migrating the database, and publishing the configuration")
	e := d.on(0, nextTag).noticing(d.stdout)
	switch err := e.cli(ctx, "db", "migrate"); {
	case says(err, pg.ErrChangesRows):
		return fmt.Errorf("db migrate: %w\n"+
			"to apply it, run \"go tool rkcy compose --server N stop app\" for each server, and deploy again", err)
	case err != nil:
		return fmt.Errorf("db migrate: %w", err)
	}
	if err := e.cli(ctx, "platform", "update", "--reason", "rkcy deploy of commit "+d.commit); err != nil {
		return fmt.Errorf("platform update: %w", err)
	}
	return nil
}

// isRelease reports whether the new version differs from the one that a server has. Deploying the same one again, for
// example with other settings, must not take away the version to roll back to.
func (d *deployment) isRelease(ctx context.Context, index int) (bool, error) {
	images := d.found[index].images
	if images[currentTag] == images[nextTag] {
		return false, nil
	}
	commit, err := d.on(index, currentTag).commitOf(ctx, images[currentTag])
	identifiesSources := commit != unknownCommit && !strings.HasSuffix(commit, dirtySuffix)
	return commit != d.commit || !identifiesSources, err
}

// recordRelease marks the backup to which an undo returns, with the present time. It runs before the migrations, which may
// fail halfway, and again after them, so that an undo keeps the transactions that were made meanwhile.
func (d *deployment) recordRelease(ctx context.Context) error {
	first := d.found[0]
	// After an interruption, the new version may have run before this backup.
	if d.safetyBackup == "" || bareID(first.containers["app"].Image) == first.images[nextTag] {
		return nil
	}
	release, err := d.isRelease(ctx, 0)
	if err == nil && release {
		err = d.on(0, nextTag).script(ctx, "backup.sh", "release", d.safetyBackup, first.images[currentTag])
	}
	if err != nil {
		return fmt.Errorf("record the release: %w", err)
	}
	return nil
}

// replace starts the new version on each server. If it fails on one, all go back to the previous version.
func (d *deployment) replace(ctx context.Context) (err error) {
	releases := make([]bool, len(d.Servers))
	for i := range d.Servers {
		releases[i], err = d.isRelease(ctx, i)
		if err != nil {
			return err
		}
	}
	for i := range d.Servers {
		e := d.on(i, nextTag)
		d.step("starting the new version at %s", e.host)
		if err := e.startApp(ctx); err != nil {
			// An interrupt must not leave a server without its program.
			return errors.Join(err, d.fallBack(context.WithoutCancel(ctx), i))
		}
	}
	for i, found := range d.found {
		if releases[i] {
			if err := d.tag(ctx, i, found.images[currentTag], previousTag); err != nil {
				return err
			}
		}
		if err := d.tag(ctx, i, found.images[nextTag], currentTag); err != nil {
			return err
		}
	}
	return nil
}

// fallBack returns the servers up to the given index to what they had before.
func (d *deployment) fallBack(ctx context.Context, last int) error {
	for i := last; i >= 0; i-- {
		e := d.on(i, currentTag)
		if !d.found[i].containers["app"].exists() {
			if err := e.compose(ctx, "rm", "--force", "--stop", "app"); err != nil {
				return fmt.Errorf("remove the new version at %s: %w", e.host, err)
			}
			continue
		}
		if err := e.startApp(ctx); err != nil {
			return fmt.Errorf("the previous version is down too: %w", err)
		}
		d.step("the previous version is running again at %s", e.host)
	}
	return nil
}

func (d *deployment) finish(ctx context.Context) error {
	first := d.on(0, currentTag)
	if err := first.up(ctx, "caddy"); err != nil {
		return err
	}
	for i := range d.Servers {
		e := d.on(i, currentTag)
		services, err := e.services(ctx)
		if err != nil {
			return err
		}
		// What remains is the backups and the project's own services. This also removes those that it has dropped.
		started := []string{"app", "kafka", "postgres", "caddy"}
		rest := slices.DeleteFunc(services, func(s string) bool { return slices.Contains(started, s) })
		if err := e.compose(ctx, append([]string{"up", "--detach", "--no-deps", "--build", "--remove-orphans"}, rest...)...); err != nil {
			return e.notStarted(ctx, err, rest...)
		}
	}
	// An older backup lacks what the migrations have done to the rows, or belongs to the previous log.
	if err := errors.Join(d.backUp(ctx, false), d.removeOldImages(ctx)); err != nil {
		return err
	}
	// A problem need not be this version's, and some pass by themselves, such as replicas that are still being copied.
	if first.cli(ctx, "status") != nil {
		d.step(`the status has problems; if "make status" still shows them in a few minutes, follow its remedies`)
	}
	return nil
}

// services returns the services that should be running on the server.
func (e engine) services(ctx context.Context) ([]string, error) {
	var out bytes.Buffer
	if err := e.writing(&out).compose(ctx, "config", "--services"); err != nil {
		return nil, fmt.Errorf("list the services: %w", err)
	}
	return slices.Sorted(strings.FieldsSeq(out.String())), nil
}

func (d *deployment) removeOldImages(ctx context.Context) error {
	for i, found := range d.found {
		e := d.on(i, currentTag)
		if err := e.docker(ctx, "image", "prune", "--force", "--filter", "label=rkcy.project="+d.name); err != nil {
			return fmt.Errorf("remove the old images: %w", err)
		}
		// A newer patch release has taken the tag of such an image. Other images without a tag are not ours to remove.
		var untagged bytes.Buffer
		if err := e.writing(&untagged).docker(ctx, "image", "ls", "--quiet", "--no-trunc", "--filter", "dangling=true"); err != nil {
			return fmt.Errorf("list the old images: %w", err)
		}
		for _, service := range []string{"postgres", "caddy"} {
			if c := found.containers[service]; c.exists() && strings.Contains(untagged.String(), bareID(c.Image)) {
				_ = e.docker(ctx, "image", "rm", c.Image) // it fails if another container has that image
			}
		}
		// Each build also leaves its sources, node_modules and program in the build cache, which not every engine limits.
		if err := e.docker(ctx, "builder", "prune", "--force", "--filter", "until=24h"); err != nil {
			return fmt.Errorf("trim the build cache: %w", err)
		}
	}
	return nil
}
