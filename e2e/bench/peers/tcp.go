package main

// tcpScenarios returns the scenarios for TCP routes. They reuse the exchanges of the other scenarios, which the
// proxies forward without parsing.
func tcpScenarios(small, closing exchange) []scenario {
	all := []scenario{
		{name: "tcp-small", about: "TCP route: echo of 128 bytes", exchange: message(128), workers: 64, work: echoes},
		{name: "tcp-bulk", about: "TCP route: 1 MiB per response",
			exchange: get(bodyPath(1<<20), pattern(1<<20)), workers: 32, work: keepAlive},
		{name: "tcp-connection", about: "TCP route: a new connection for each exchange",
			exchange: closing, workers: 16, work: newConnection},
		{name: "idle-tcp", about: "an idle connection of a TCP route", exchange: small, workers: 32, open: openKeepAlive},
	}
	for i := range all {
		all[i].tcp, all[i].only = true, []string{nginxPeer, haproxyPeer, pyservePeer}
	}
	return all
}

// configName returns the name of a proxy's config file and template.
func (s setup) configName(name string) string {
	if s.TCP {
		return "tcp-" + name
	}
	return name
}
