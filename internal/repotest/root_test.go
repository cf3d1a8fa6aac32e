// Package repotest holds the tests of the repository as a whole: its imports, links, snippets and
// releases.
package repotest

// root is the repository's root. Each test changes to it. If TestMain did, go test would not notice
// which files the tests read, and would report a cached pass after those have changed.
const root = "../.."
