//go:build clients

package clients_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node/nodetest"
)

// repository returns a new git repository with the files from which the packages are installed.
func repository(t *testing.T) string {
	dir := t.TempDir()
	run(t, "../..", []string{"cp", "-r", "--parents", "package.json", "go.mod", "clients", "tools/client-packages", "tools/release", dir})
	git := []string{"git", "-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"}
	run(t, dir, git, "init")
	run(t, dir, git, "add", ".")
	run(t, dir, git, "commit", "-m", "Clients")
	return dir
}

// releasePackage makes a release without platforms or an image, and returns the package that
// matches pattern.
func releasePackage(t *testing.T, repository, pattern string) string {
	if err := os.Symlink(filepath.Dir(watchcast(t)[0]), filepath.Join(repository, "bin")); err != nil {
		t.Fatal(err)
	}
	noEngine := "DOCKER_HOST=unix://" + filepath.Join(repository, "absent")
	run(t, repository, []string{"env", "PYTHON=" + debianPython, noEngine, "tools/release"})
	files, _ := filepath.Glob(filepath.Join(repository, "dist", pattern))
	if len(files) != 1 {
		t.Fatalf("%s matches %q; want one package", pattern, files)
	}
	return files[0]
}

// checkExample runs the first example of a manual page, a watch, in a directory where the package
// is installed.
func checkExample(t *testing.T, l language, dir, file string, interpreter ...string) {
	n := nodetest.Start(t)
	put(t, n, "app.workers", "4")
	file = filepath.Join(dir, file)
	if err := os.WriteFile(file, []byte(examples(t, l, "docs/guide/python-javascript.md", n.HTTPURL())[0]), 0o600); err != nil {
		t.Fatal(err)
	}
	p := start(t, []string{"PYTHONPATH=", "PYTHONUNBUFFERED=1"}, interpreter, file)
	first, second := p.line(), p.line()
	put(t, n, "app.workers", "5")
	if third := p.line(); first != "put app.workers 4" || !strings.HasPrefix(second, "synced") || third != "put app.workers 5" {
		t.Errorf("the example printed %q, %q and %q", first, second, third)
	}
}

// TestInstallPython: the package installs from a wheel and from a git URL, and runs the example in
// the manual.
func TestInstallPython(t *testing.T) {
	t.Parallel()
	for name, source := range map[string]func(t *testing.T, repository string) string{
		"git": func(_ *testing.T, repository string) string {
			return "git+file://" + repository + "#subdirectory=clients/python"
		},
		"wheel": func(t *testing.T, repository string) string { return releasePackage(t, repository, "*.whl") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			run(t, dir, []string{debianPython, "-m", "pip", "install", "--no-index", "--no-cache-dir", "--no-build-isolation", "--target", "."},
				source(t, repository(t)))
			if _, err := os.Stat(filepath.Join(dir, "watchcast", "py.typed")); err != nil {
				t.Errorf("type checkers would ignore the package: %v", err)
			}
			checkExample(t, python, dir, "example.py", debianPython, "-S") // without site-packages
		})
	}
}

// TestInstallJavaScript: the package installs from a tarball and from a git URL, and runs the
// example in the manual. TypeScript finds its declarations.
func TestInstallJavaScript(t *testing.T) {
	t.Parallel()
	for name, source := range map[string]func(t *testing.T, repository string) string{
		"git":     func(_ *testing.T, repository string) string { return "git+file://" + repository },
		"tarball": func(t *testing.T, repository string) string { return releasePackage(t, repository, "*.tgz") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			npm := []string{"npm", "--offline", "--no-audit", "--no-fund", "--no-update-notifier", "--cache", t.TempDir()}
			run(t, dir, npm, "install", "--prefix", dir, source(t, repository(t)))
			checkExample(t, javascript, dir, "example.mjs", "node")
			run(t, dir, strings.Fields("tsc --noEmit --checkJs --strict --target es2022 --module node16 --skipDefaultLibCheck example.mjs"))
			if _, err := os.Stat(filepath.Join(dir, "node_modules", ".bin", "watchcast-mirror")); err != nil {
				t.Error(err)
			}
		})
	}
}
