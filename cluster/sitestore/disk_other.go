//go:build !linux

package sitestore

func syncFiles(names []string) error { return syncEach(names) }

func hasSpace(string, int64) bool { return true }
