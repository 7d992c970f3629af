// Package dashboard tests the built server with a real browser:
//
//	go test -tags e2e -count=1 ./e2e/dashboard
//
// CI may skip these tests after a change to the manual's prose, so the checks of that prose have no build tag.
package dashboard
