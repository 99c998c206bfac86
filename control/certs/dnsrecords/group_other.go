//go:build !unix

package dnsrecords

import "os/exec"

func inOwnGroup(*exec.Cmd) {}
