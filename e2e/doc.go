// Package e2e tests the built binaries from outside, as users and machines use them: processes with flags, files,
// signals and sockets, pyservectl with its output and exit codes, and kill -9. It relies on documented behaviour only.
// Of PyServe's packages it imports little more than test helpers.
//
// The package contains only tests. TestMain builds pyserve and pyservectl once, with the race detector if
// PYSERVE_E2E_RACE=1. Each test starts its own processes on 127.0.0.1, and they end with the test. The files
// harness_*_test.go contain the shared helpers; every other file is named after the feature that it tests.
//
// TestSoak runs all kinds of traffic, failures and applies at the same time for eight seconds, or for the duration in
// SOAK (`make soak`).
package e2e
