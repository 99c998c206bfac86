//go:build !linux

package connserver_test

import . "github.com/pyserve/pyserve/node/nodetest/proxytest"

// sleepy is the default, because connections do not sleep on this platform.
var sleepy Settings
