package main

import (
	"bufio"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
)

// sideLoad is expensive traffic that runs during a scenario. Its exchanges are not measured.
type sideLoad struct {
	exchange
	workers int
	work    worker
}

// mixedScenarios measure the latency of small GETs while a tenth of the connections keep the proxy busy.
func mixedScenarios(small, closing exchange) []scenario {
	const light, heavy = 58, 6
	all := []scenario{
		{
			name: "mixed-handshake", about: "small GETs next to TLS handshakes", exchange: small, tls: true,
			side: sideLoad{closing, heavy, newConnection},
		},
		{
			name: "mixed-gzip", about: "small GETs next to compressed responses", exchange: small,
			gzip: true, option: "compression: {algorithms: [gzip]}",
			side: sideLoad{get(jsonPath, jsonBody(16<<10), field{"Accept-Encoding", "gzip"}), heavy, compressed},
		},
		{
			name: "mixed-bcrypt", about: "small GETs next to failed logins", exchange: basicLogin("bench"),
			option: "auth: {basic: {users_file: users}}", files: map[string]string{"users": benchUsers},
			side: sideLoad{workers: heavy, work: failedLogins},
		},
	}
	for i := range all {
		all[i].workers, all[i].work, all[i].only = light, keepAlive, []string{pyservePeer}
	}
	return all
}

func basicLogin(password string) exchange {
	credentials := base64.StdEncoding.EncodeToString([]byte("bench:" + password))
	return get(smallPath, smallBody(), field{"Authorization", "Basic " + credentials})
}

// failedLogins is a worker that sends a new wrong password each time, so that the proxy must hash it.
func failedLogins(t target, _ exchange, r *recorder) error {
	conn, err := t.dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	for in := bufio.NewReader(conn); r.running(); {
		if _, err := conn.Write(basicLogin(rand.Text()).requestBytes()); err != nil {
			return err
		}
		response, err := http.ReadResponse(in, nil)
		if err != nil {
			return fmt.Errorf("read response: %w", err)
		}
		if _, err := io.Copy(io.Discard, response.Body); err != nil {
			return fmt.Errorf("read response body: %w", err)
		}
		if response.StatusCode != http.StatusUnauthorized {
			return fmt.Errorf("unexpected status %d for a wrong password", response.StatusCode)
		}
	}
	return nil
}
