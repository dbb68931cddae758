package deploy

import (
	"context"
	"errors"
	"fmt"
	"go/version"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

const (
	modulePath = "github.com/rocketcycle/rocketcycle"
	// vendorDir is where the Dockerfile looks for a copy of the platform. Git ignores it.
	vendorDir = "build/rocketcycle"

	unknownCommit = "unknown"
	dirtySuffix   = "-dirty"
)

// projectCommit returns the commit that the working directory has, followed by "-dirty" if it has changes.
func projectCommit(ctx context.Context) string {
	head, err := exec.CommandContext(ctx, "git", "rev-parse", "--short=12", "HEAD").Output()
	if err != nil { // Git is optional
		return unknownCommit
	}
	commit := strings.TrimSpace(string(head))
	if changes, err := exec.CommandContext(ctx, "git", "status", "--porcelain", ".").Output(); err != nil || len(changes) > 0 {
		return commit + dirtySuffix
	}
	return commit
}

// ourDockerfile returns the Dockerfile for a project that has none.
func ourDockerfile(name string) (string, error) {
	mod, err := readGoMod()
	if err != nil {
		return "", err
	}
	var release string
	switch {
	case mod.Toolchain != nil && version.IsValid(mod.Toolchain.Name):
		release = mod.Toolchain.Name
	case mod.Go != nil:
		release = "go" + mod.Go.Version
	default:
		return "", errors.New(`go.mod names no version of Go; run "go mod tidy"`)
	}
	return render("stack/Dockerfile.tmpl", map[string]string{"Name": name, "Go": strings.TrimPrefix(version.Lang(release), "go")}), nil
}

// dockerfile returns the project's own Dockerfile, or else ours.
func dockerfile(name string) (string, error) {
	own, err := reload.ReadText("Dockerfile")
	if errors.Is(err, fs.ErrNotExist) || err == nil && isCopiedDockerfile(name, string(own)) {
		return ourDockerfile(name)
	}
	return string(own), err
}

// buildImage builds the image of the project with the given name, from the current releases of its base images.
func buildImage(ctx context.Context, e engine, name, commit, image string) (err error) {
	text, err := dockerfile(name)
	if err != nil {
		return err
	}
	// "db backup" copies the variable into the manifest.
	text += fmt.Sprintf("\nLABEL %s=%s\nENV SOURCE_COMMIT=%[2]s\n", commitLabel, commit)
	// A copy that stayed would become stale, and a plain "docker build" would use it without a word.
	defer func() { err = errors.Join(err, os.RemoveAll(vendorDir)) }()
	if err := vendorCheckout(); err != nil {
		return err
	}
	// Without Buildx, docker would otherwise fall back to its old builder, and fail in the middle of the Dockerfile. An
	// attestation would give each build of the same sources another ID.
	e.env = append(slices.Clip(e.env), "DOCKER_BUILDKIT=1", "BUILDX_NO_DEFAULT_ATTESTATIONS=1")
	return e.reading(strings.NewReader(text)).docker(ctx, "build", "--pull", "--file", "-", "--tag", image, ".")
}

func readGoMod() (*modfile.File, error) {
	text, err := os.ReadFile("go.mod")
	if err != nil {
		return nil, err
	}
	return modfile.Parse("go.mod", text, nil)
}

// vendorCheckout copies the platform's sources into the build context, if go.mod replaces the platform with a directory.
func vendorCheckout() error {
	if err := os.RemoveAll(vendorDir); err != nil {
		return err
	}
	mod, err := readGoMod()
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
		return os.WriteFile(target, content, 0o600)
	})
}
