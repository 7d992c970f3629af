package repocheck

import (
	"path/filepath"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"qserver/e2e/support/testmode"
)

func TestRunner(t *testing.T) {
	testmode.NeedProgram(t, "git")
	testscript.Run(t, testscript.Params{Files: []string{"testdata/runner.txtar"}, Setup: func(env *testscript.Env) error {
		source, err := filepath.Abs("../../..")
		env.Setenv("SOURCE", source)
		return err
	}})
}
