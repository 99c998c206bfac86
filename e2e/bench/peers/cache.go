package main

import "path/filepath"

// cacheScenarios measure cache hits. The response check that precedes each measurement warms the cache.
func cacheScenarios() (all []scenario) {
	for _, size := range []int{1 << 10, 16 << 10, 128 << 10, 1 << 20} {
		all = append(all, scenario{
			name: "cache-" + sizeName(size), workload: "cache", about: "GET from the cache, 1 KiB to 1 MiB in the response",
			exchange: get(bodyPath(size), pattern(size)), workers: 32, work: keepAlive,
			cache: true, option: "cache: {default_ttl: 1h}", only: []string{nginxPeer, varnishPeer, pyservePeer},
		})
	}
	return all
}

func varnish(path, version string) peer {
	return peer{name: varnishPeer, version: version, opensEarly: true, command: func(s setup) ([]string, error) {
		file, err := s.configure("varnish.vcl")
		return []string{
			path, "-j", "none", "-F", "-n", filepath.Join(s.Dir, "varnish"), "-f", file, "-a", s.Listen, "-T", "none",
			"-s", "malloc,256m", "-t", "3600",
		}, err
	}}
}
