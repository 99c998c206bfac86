package main

import (
	"math/rand/v2"
	"net/http"
	"path"
)

// visit returns the paths below a route that one visitor requests at once. They average one request,
// so visitors and requests have the same rate.
func visit() []string {
	switch n := rand.IntN(100); {
	case n < 20:
		return []string{"/", "/app.js", "/app.css", "/" + cachedFile}
	case n < 30:
		return []string{"/api"}
	case n < 35:
		return []string{"/" + movedPage}
	case n < 40:
		return []string{"/" + scannedPage}
	}
	return nil
}

const cachedFile, movedPage, scannedPage = "logo.png", "old", "wp-login.php"

// usualStatus returns the status with which a working application responds.
func usualStatus(r *http.Request) int {
	switch path.Base(r.URL.Path) {
	case cachedFile:
		return http.StatusNotModified
	case movedPage:
		return http.StatusFound
	case scannedPage:
		return http.StatusNotFound
	}
	return http.StatusOK
}
