// Package compat tests that data, programs and servers of earlier releases work with this version:
//
//	go test -tags e2e ./e2e/compat
//
// The tests run the binary named by QSERVER_TEST_BINARY, or build one. Most compare it with testdata/COMMIT, which was
// recorded from that release and must not be edited. Data, flags, configuration keys and the names in responses are
// checked for every release, forever. The APIs of the Go module and of the client packages are compared only with the
// previous release, because that was compared with its own predecessor.
//
// Other tests, such as the rolling upgrades, run the releases that harness.ReleasesToRun selects. CI uses one of them.
// The others run in scripts/test matrix, which is a step of scripts/test release. These tests build the release from
// git history, and are skipped if there is none. QSERVER_TEST_RELEASES may name a directory of prebuilt binaries,
// qserver-COMMIT.
//
// The recorded clusters use ports 17351 to 17353, so concurrent runs can collide. The recorded delays, holds and dedup
// IDs expire in December 2036, and must be recorded again before then.
//
// To add a release, append its commit to harness.Releases, and to firstOfEachFormat there if it introduces a format.
// Add its format to newestFormat, raise nextRelease in cmd/qserver/server, and delete its predecessor's files
// testdata/COMMIT/api*. A new format also needs its own content and names, as in format5_test.go. Then record the
// release. The data directories contain the host name, so record them in a UTS namespace:
//
//	unshare --map-root-user --uts sh -c "hostname localhost && go test -tags e2e ./e2e/compat -run '/COMMIT' -update"
//
// Some tests read what later ones record, so that run reports a missing file, although its recording is complete. To check it,
// run the tests again without -update.
//
// Also add the pages and anchors that it shows to users to releasedLinks, in internal/testsupport/repocheck.
package compat
