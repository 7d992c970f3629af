// Package compat tests the promises of CONTRIBUTING.md to the users of earlier releases:
//
//	go test -tags e2e ./e2e/compat
//
// The tests run the binary named by QSERVER_TEST_BINARY, or build one. Most compare it with testdata/COMMIT, which was
// recorded from that release and must not be edited.
//
//   - Data is checked for every release, forever. Start with data_test.go.
//   - Interfaces are compared only with the previous release, and only as far as promise_test.go says.
//   - Rolling upgrades and downgrades run only the previous release. They build it from the git history.
//
// The recorded clusters use ports 17351 to 17353, so concurrent runs can collide. The recorded delays, holds and dedup
// IDs expire in December 2036, and must be recorded again before then.
//
// To add a release, append its commit to harness.Releases, add its format to newestFormat, and bring documentedGo up to
// date with its manual. Delete its predecessor's interfaces, which are api.zip, qserver.yaml and *.txt in
// testdata/COMMIT, but never its data. A new format also needs its own content and names, as in format5_test.go. Then
// record the release. The data directories contain the host name, so record them in a UTS namespace:
//
//	unshare --map-root-user --uts sh -c "hostname localhost && go test -tags e2e ./e2e/compat -run '/COMMIT' -update"
//
// Some tests read what later ones record, so that run reports a missing file, although its recording is complete. To check it,
// run the tests again without -update.
//
// Also put the pages and anchors that it shows to users into releasedLinks, in e2e/support/repocheck.
package compat
