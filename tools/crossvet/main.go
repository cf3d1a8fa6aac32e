// Command crossvet checks packages and their tests for the platform in GOOS and GOARCH, with the
// analyzers of go vet. It also checks the types of everything that they import. It reads source
// code only, whereas go vet would compile all packages for that platform, which takes many times as
// long.
package main

import (
	"go/build"
	"log"
	"os"

	"golang.org/x/tools/go/analysis/checker"
	"golang.org/x/tools/go/analysis/suite/vet"
	"golang.org/x/tools/go/packages"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix(build.Default.GOOS + "/" + build.Default.GOARCH + ": ")
	all, err := packages.Load(&packages.Config{Mode: packages.LoadAllSyntax | packages.NeedModule, Tests: true}, os.Args[1:]...)
	if err != nil {
		log.Fatal(err)
	}
	if len(all) == 0 {
		log.Fatal("no packages; name some, such as ./...")
	}
	if packages.PrintErrors(all) > 0 {
		log.Fatal("the packages do not compile")
	}
	found, err := checker.Analyze(vet.Suite, all, nil)
	if err != nil {
		log.Fatal(err)
	}
	failed := false
	for _, a := range found.Roots {
		if a.Err != nil {
			log.Fatalf("%s: %v", a, a.Err)
		}
		for _, d := range a.Diagnostics {
			failed = true
			log.Printf("%s: %s", a.Package.Fset.Position(d.Pos), d.Message)
		}
	}
	if failed {
		os.Exit(1)
	}
}
