package deploy

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"
)

const (
	modulePath = "github.com/rocketcycle/rocketcycle"
	// vendorDir is where the project's Dockerfile looks for a copy of the platform. Git ignores it.
	vendorDir = "build/rocketcycle"
)

// buildImage builds the project's image with an engine.
func buildImage(ctx context.Context, e engine, image string) (err error) {
	// A copy that stayed would become stale, and a plain "docker build" would use it without a word.
	defer func() { err = errors.Join(err, os.RemoveAll(vendorDir)) }()
	if err := vendorCheckout(); err != nil {
		return err
	}
	// Without Buildx, docker would otherwise fall back to its old builder, and fail in the middle of the Dockerfile.
	e.env = append(slices.Clip(e.env), "DOCKER_BUILDKIT=1")
	return e.docker(ctx, "build", "--tag", image, ".")
}

// vendorCheckout copies the platform's sources into the build context, if go.mod replaces the platform with a directory.
func vendorCheckout() error {
	if err := os.RemoveAll(vendorDir); err != nil {
		return err
	}
	text, err := os.ReadFile("go.mod")
	if err != nil {
		return err
	}
	mod, err := modfile.Parse("go.mod", text, nil)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(mod.Replace, func(r *modfile.Replace) bool { return r.Old.Path == modulePath && r.New.Version == "" })
	if i < 0 {
		return nil
	}
	checkout := os.DirFS(mod.Replace[i].New.Path)
	for _, root := range []string{"go.mod", "go.sum", "clients", "cmd", "internal", "pkg", "proto"} {
		if err := copySources(checkout, root); err != nil {
			return fmt.Errorf("copy the checkout %s: %w", mod.Replace[i].New.Path, err)
		}
	}
	return nil
}

// copySources copies a file or a directory of the checkout to vendorDir, without what only tests need.
func copySources(checkout fs.FS, root string) error {
	return fs.WalkDir(checkout, root, func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (entry.Name() == "testdata" || entry.Name() == "node_modules"):
			return fs.SkipDir
		case !entry.Type().IsRegular() || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		content, err := fs.ReadFile(checkout, name)
		if err != nil {
			return err
		}
		target := filepath.Join(vendorDir, filepath.FromSlash(name))
		if err := os.MkdirAll(filepath.Dir(target), 0o750); err != nil {
			return err
		}
		return os.WriteFile(target, content, 0o600) //nolint:gosec // the path comes from walking the checkout
	})
}
