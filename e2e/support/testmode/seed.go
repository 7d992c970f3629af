package testmode

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
)

const seedVariable = "QSERVER_TEST_SEED"

var seed, seedErr = parseSeed(os.Getenv(seedVariable))

// parseSeed parses the value of QSERVER_TEST_SEED. It returns the default seed, 1, for empty text and beside an error.
func parseSeed(text string) (uint64, error) {
	if text == "" {
		return 1, nil
	}

	number, err := strconv.ParseUint(text, 10, 32) // simulations number their variants in the upper half
	if err != nil || number == 0 {
		return 1, fmt.Errorf("%s is %q: set it to a number from 1 to 4294967295, or unset it", seedVariable, text)
	}
	return number, nil
}

// Seed returns the seed for a test's random choices: 1, or the value of QSERVER_TEST_SEED. It logs the command that repeats
// the test, which go test prints if the test fails. scripts/explore finds the randomized tests by that line.
func Seed(tb testing.TB) uint64 {
	tb.Helper()
	os.LookupEnv(seedVariable) // Go's test cache notices only the variables that a running test reads
	if seedErr != nil {
		tb.Fatal(seedErr)
	}
	if _, isBenchmark := tb.(*testing.B); isBenchmark {
		return seed
	}

	build, _ := debug.ReadBuildInfo()
	command := repeatCommand(build, tb.Name(), seed)
	if Full() {
		command = fullVariable + "=1 " + command
	}
	tb.Log("to repeat:", command)

	return seed
}

// Rand returns a new generator that starts from [Seed].
func Rand(tb testing.TB) *rand.Rand {
	tb.Helper()
	source := rand.NewPCG(Seed(tb), 2) // the second half of the seed is arbitrary
	return rand.New(source)
}

// SeedFlag defines a flag that overrides QSERVER_TEST_SEED, and returns the address of the seed.
func SeedFlag(name string) *uint64 {
	flag.Uint64Var(&seed, name, seed, "seed of the randomized tests; overrides $"+seedVariable)
	return &seed
}

// repeatCommand returns the shell command that reruns one test with the same seed. It includes -race,
// because that changes the size of a simulation and so its course.
func repeatCommand(build *debug.BuildInfo, test string, seed uint64) string {
	words := []string{fmt.Sprintf("%s=%d go test -count=1", seedVariable, seed)}
	for _, setting := range build.Settings {
		if setting.Key == "-race" || setting.Key == "-tags" {
			words = append(words, setting.Key+"="+setting.Value)
		}
	}

	// -run matches each level of a subtest separately, so A/b becomes ^A$/^b$.
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(test), "/", "$/^") + "$"
	shellQuoted := "'" + strings.ReplaceAll(pattern, "'", `'\''`) + "'"
	packagePath := strings.TrimSuffix(build.Path, ".test")
	words = append(words, packagePath, "-run", shellQuoted)
	return strings.Join(words, " ")
}
