# Prints the last lines of scripts/test from its recorded checks and the events of go test -json, and exits with 1 on a failure.
# If ci is "true", a skip for want of a tool, a permission or a kernel feature is a failure. rest says what the other command runs.
# kept is the path of the output of a failed run. The events of each go test are followed by a line "EXIT STATUS LAYER".

BEGIN {
	inapplicable = "^[^ ]+ lacks .*: |^not applicable: |without (-short|nohup)"
	optional = "^the (newest|experimental) environment is not installed" # Debian sid is often broken
}

function field(name) {
	if (!match($0, "\"" name "\":\"([^\"\\\\]|\\\\.)*\"")) return ""
	return substr($0, RSTART + length(name) + 4, RLENGTH - length(name) - 5)
}

function output(text) {
	text = field("Output")
	sub(/\\n$/, "", text)
	gsub(/\\"/, "\"", text)
	sub(/^ +/, "", text)
	return text
}

function skip(group, reason, key) {
	if (reason ~ /^a repetition: /) { skipped++; repetitions++; return }
	if (reason ~ inapplicable && group != "") { skipped++; inapplicables++; return }
	key = (group == "" ? "" : group ": ") reason
	if (!(key in times)) order[++groups] = key
	times[key]++
	if (group == "") sub(/^[^:]*: /, "", reason)
	if (ci == "true" && reason !~ optional && reason !~ inapplicable) { failed++; required[key] = 1 } else skipped++
}

function fail(name) {
	if (name in reported) return
	reported[name] = 1
	failures = failures "FAIL  " name "\n"
	failed++
}

function has_subtest(test, tests, other) {
	for (other in tests) if (index(other, test "/") == 1) return 1
	return 0
}

function note_failure(name) { found[name] = 1; found_order[++finds] = name }

# A failed package counts only if its failed tests do not explain it. After a timeout or a crash, the running tests have no result.
# The exception is a panic in a test's own goroutine, which package testing recovers in order to fail that test.
function package_failed(package, test, names) {
	for (test in running) {
		if (index(test, package " ") == 1 && !has_subtest(test, running)) names = names substr(test, length(package) + 1)
	}
	if (package in has_failed_test && (names == "" || crash[package] ~ /\[recovered/)) return
	note_failure(package names ": " (crash[package] == "" ? "the test program failed" : crash[package]))
}

/^ok / { passed++ }
/^FAIL / { fail(substr($0, 7)) }
/^SKIP / { skip("", substr($0, 7)) }

/^\{/ {
	action = field("Action")
	package = field("Package")
	sub(/^qserver\//, "", package)
	test = package " " field("Test")
	if (action == "output") {
		line = output()
		if (sub(/^[^ ]+\.go:[0-9]+: /, "", line)) logged[test] = line
		if (line ~ /^RETRY: /) print "RETRY " package " " substr(line, 8)
		if (/"Output":"(panic|fatal error|signal): /) crash[package] = line
	} else if ((broken = field("FailedBuild")) != "") {
		gsub(/^qserver\/| .*/, "", broken)
		note_failure(broken ": build failed")
	} else if (test == package " ") {
		if (action == "fail") package_failed(package)
	} else if (action == "run" || action == "cont") running[test] = 1
	else {
		delete running[test]
		if (action == "pass") passed++
		else if (action == "fail") { note_failure(test); has_failed_test[package] = 1 }
		else if (action == "skip") skip(package, (test in logged) ? logged[test] : "no reason given")
	}
}

/^EXIT / {
	if ($2 != 0 && !finds) note_failure("go test: exit status " $2)
	for (i = 1; i <= finds; i++) if (!has_subtest(found_order[i], found)) fail(found_order[i] " [" $3 "]")
	finds = 0
	split("", found); split("", running); split("", crash); split("", has_failed_test)
}

END {
	if (inapplicables) print "Skipped by design: " inapplicables " (cases that do not apply to their subject, or to -short or -race)"
	print "Did not run:"
	for (i = 1; i <= groups; i++) {
		key = order[i]
		line = key (times[key] > 1 ? " (" times[key] " tests)" : "")
		if (key in required) failures = failures "FAIL  " line " [required under CI=true]\n"
		else print "      " line
	}
	if (repetitions) print "      " repetitions " repetitions: run scripts/test matrix"
	print "      " rest
	if (failed) print failures "Full output: " kept
	printf "%d passed, %d failed, %d skipped\n", passed, failed, skipped
	exit (failed > 0)
}
