package deploy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
)

// rollBack returns to the version before the last deployment. It builds nothing, and leaves the database and the
// published configuration alone. It does not check that version against the platform either, because the calls that
// only the newer one can run will wait.
//
// The tags change only once the version is running everywhere, so that an interrupted rollback can be repeated.
func (s *session) rollBack(ctx context.Context) error {
	found, err := s.inventories(ctx)
	if err != nil {
		return err
	}
	target := previousTag
	if slices.ContainsFunc(found, inventory.isHalfDeployed) {
		target = currentTag
	}
	holder := slices.IndexFunc(found, func(has inventory) bool { return has.images[target] != "" })
	if holder < 0 {
		return errors.New("there is no previous version; only the one before the last deployment is kept, and only until a rollback. " +
			"Deploy an older commit, but keep the newest " + settingsFile)
	}
	commit, err := s.on(holder, target).commitOf(ctx, s.image(target))
	if err != nil {
		return err
	}
	if err := s.spreadImage(ctx, found, target, holder); err != nil {
		return err
	}
	for i := range s.Servers {
		e := s.on(i, target)
		s.step("starting commit %s at %s", commit, e.host)
		if err := e.startApp(ctx); err != nil {
			return errors.Join(err, s.abandonRollback(context.WithoutCancel(ctx), found[:i+1], target))
		}
	}
	if target == previousTag {
		if err := s.demote(ctx); err != nil {
			return err
		}
	}
	for i := range s.Servers { // the next backup must name this commit
		if err := s.on(i, currentTag).start(ctx, "backup"); err != nil {
			return err
		}
	}
	s.step(`rolled back to commit %s; all data is kept, and "go tool rkcy undo" discards what has changed since the release`, commit)
	return nil
}

// isHalfDeployed reports whether a deployment was interrupted after it had replaced the program on this server.
func (has inventory) isHalfDeployed() bool {
	running := bareID(has.containers["app"].Image)
	return running != "" && running == has.images[nextTag] && running != has.images[currentTag]
}

// spreadImage copies the image with a tag from one server to those that have been added or replaced since it was built.
func (s *session) spreadImage(ctx context.Context, found []inventory, tag string, holder int) error {
	for i, has := range found {
		if has.images[tag] != "" {
			continue
		}
		if err := s.copyImage(ctx, s.image(tag), holder, i); err != nil {
			return err
		}
	}
	return nil
}

func (s *session) copyImage(ctx context.Context, image string, from, to int) error {
	source, destination := s.on(from, currentTag), s.on(to, currentTag)
	s.step("copying the image to %s", destination.host)
	err := pipe(
		func(w io.Writer) error { return source.writing(w).docker(ctx, "image", "save", image) },
		func(r io.Reader) error { return destination.reading(r).docker(ctx, "image", "load") })
	if err != nil {
		return fmt.Errorf("copy the image: %w", err)
	}
	return nil
}

// abandonRollback starts the newer version again on the given servers, which are the first ones.
func (s *session) abandonRollback(ctx context.Context, servers []inventory, target string) error {
	newer := currentTag
	if target == currentTag {
		newer = nextTag
	}
	for i := range servers {
		e := s.on(i, newer)
		if err := e.startApp(ctx); err != nil {
			return fmt.Errorf("the newer version is down too: %w", err)
		}
		s.step("the newer version is running again at %s", e.host)
	}
	return nil
}

// demote makes the previous version the current one. It then forgets that there was a previous one, or a second rollback
// would appear to go back further.
func (s *session) demote(ctx context.Context) error {
	for i := range s.Servers {
		if err := s.tag(ctx, i, s.image(previousTag), currentTag); err != nil {
			return err
		}
	}
	for i := range s.Servers {
		if err := s.on(i, currentTag).docker(ctx, "image", "rm", s.image(previousTag)); err != nil {
			return fmt.Errorf("remove the tag %s: %w", previousTag, err)
		}
	}
	return nil
}
