package main

// siteDir is the static file directory, relative to the proxy's working directory.
const siteDir = "site"

// fileScenarios measure static file serving. PyServe serves the files as an uploaded site.
func fileScenarios() (all []scenario) {
	for _, size := range []int{1 << 10, 100 << 10, 10 << 20} {
		content := pattern(size)
		all = append(all, scenario{
			name: "file-" + sizeName(size), workload: "file", about: "GET of a static file, 1 KiB to 10 MiB",
			exchange: get("/site/file.bin", content), workers: 32, work: keepAlive, only: []string{nginxPeer, pyservePeer},
			files: map[string]string{siteDir + "/file.bin": string(content)},
		})
	}
	return all
}
