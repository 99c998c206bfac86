// Package proc runs the programs that benchmarks measure and reads their CPU time and memory from Linux's /proc.
//
// It owns child processes with their output, and what /proc reports on processes
// and on the machine. What is measured, and when, is up to the benchmarks. The order of calls: BuildPyServe,
// Start, Process.Await, then CPU and Memory as often as needed, and Process.Kill.
package proc
