//go:build ignore

// Sourcevet runs the analyzers of go vet without compiling anything. It type-checks the packages and their dependencies from
// source, which is much faster than go vet for a GOOS that has nothing in the build cache. It takes build tags from GOFLAGS.
//
// The build constraint keeps commands on ./... from compiling the analyzers.
package main

import (
	"golang.org/x/tools/go/analysis/multichecker"
	"golang.org/x/tools/go/analysis/suite/vet"
)

func main() {
	multichecker.Main(vet.Suite...)
}
