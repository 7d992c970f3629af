package harness

import (
	"os"
	"path/filepath"
	"testing"

	"qserver/e2e/support/testmode"
)

// NeedPHP returns a php that has the extension Memcached.
func NeedPHP(t testing.TB) string {
	t.Helper()
	return Need(t, "PHP Memcached (php-cli and php-memcached on Debian)", "-r", `exit(class_exists("Memcached") ? 0 : 1);`, "php")
}

// NeedPython returns a python3 that has the library.
func NeedPython(t testing.TB, library string) string {
	t.Helper()
	module, debian := library, "python3-"+library
	if library == "python-memcached" {
		module, debian = "memcache", "python3-memcache"
	}
	return Need(t, library+" ("+debian+" on Debian)", "-c", "import "+module, "python3", "/usr/bin/python3")
}

// NeedNode returns the command that runs node with the modules of scripts/install-test-tools, which must include this one.
func NeedNode(t testing.TB, module string) []string {
	t.Helper()
	modules := filepath.Join(ToolsDir(), "node_modules") + string(os.PathListSeparator) + os.Getenv("NODE_PATH")
	command := []string{"env", "NODE_PATH=" + modules, "node"}
	if BoundedCommand(t, command[0], append(command[1:], "-e", "require('"+module+"')")...).Run() != nil {
		testmode.NotInstalled(t, "node with "+module)
	}
	return command
}

// NeedSASL returns program if libsasl2 has the plug-in PLAIN, without which its clients cannot log in.
func NeedSASL(t testing.TB, program string) string {
	t.Helper()
	for _, pattern := range []string{"/usr/lib/*/sasl2/libplain.so", "/usr/lib/sasl2/libplain.so", "/usr/lib64/sasl2/libplain.so"} {
		if found, _ := filepath.Glob(pattern); len(found) > 0 {
			return program
		}
	}
	testmode.NotInstalled(t, "libsasl2 with PLAIN (libsasl2-modules on Debian)")
	return ""
}

// NeedSpymemcached returns the path of that library, if it and a JDK are installed.
func NeedSpymemcached(t testing.TB) string {
	t.Helper()
	const spymemcached = "/usr/share/java/spymemcached.jar"
	testmode.NeedProgram(t, "javac")
	if _, err := os.Stat(spymemcached); err != nil {
		testmode.NotInstalled(t, "spymemcached (libspymemcached-java on Debian)")
	}
	return spymemcached
}
