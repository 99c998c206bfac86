// Package config parses config files into the resources that nodes serve. It reports all problems at once,
// each with its line, its key path and a suggested fix.
//
// [Parse] opens no files or connections and resolves no names, so the same config and files yield the same
// resources on every machine. [ReadFile] loads its input from disk.
//
// Each section has a table that declares its keys, and a decoder that reads them. route_options.go declares
// the route options, route_set.go merges entries into routes, and the legacy_ files convert the Python
// server's sections to routes. Package syntax reads YAML values, package model defines the result, and
// package diff compares two results.
package config
