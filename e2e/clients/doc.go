// Package clients tests the built server with plain memcached libraries, the workers in scripts/clients, proxies, and the manual's
// recipes for them:
//
//	go test -tags e2e -count=1 ./e2e/clients
//
// Java runs only if QSERVER_TEST_FULL is set. CI may skip this package after a change to the manual's prose, so its tests read
// only code blocks and tables. Tests that read more belong in e2e/examples.
package clients
