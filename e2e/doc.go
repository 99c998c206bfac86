// Package e2e contains black-box tests of the built binaries. They use flags, files, signals, sockets,
// pyservectl's output and exit codes, and kill -9, and rely only on documented behavior. They import little
// of PyServe besides its test helpers.
//
// TestMain builds pyserve and pyservectl once, with the race detector if PYSERVE_E2E_RACE=1. Each test starts
// its own processes on 127.0.0.1 and stops them when it finishes. The harness_*_test.go files contain the
// shared helpers; every other file is named after the feature it tests.
//
// With -short, only the journeys listed in harness_main_test.go run, unless -run selects tests.
//
// TestSoak runs all kinds of traffic, failures and applies concurrently for eight seconds, or for the
// duration in SOAK (`make soak`).
package e2e
