package upstream

import "testing"

func TestCheckRemote(t *testing.T) {
	for address, local := range map[string]bool{
		"127.0.0.1:80": true, "127.8.9.1:80": true, "[::1]:80": true, "[::ffff:127.0.0.1]:80": true,
		"169.254.169.254:80": true, "[::ffff:169.254.0.1]:80": true, "[fe80::1%eth0]:80": true,
		"0.0.0.0:80": true, "[::]:80": true, "[::%lo]:80": true, "[::ffff:0.0.0.0]:80": true, ":80": true,
		"[fd00:ec2::254]:80": true, "[fd00:ec2::254%eth0]:80": true,
		"10.0.0.1:80": false, "192.0.2.1:80": false, "[fd00:ec2::253]:80": false, "[2001:db8::1]:80": false,
	} {
		if err := checkRemote(address); (err != nil) != local {
			t.Errorf("checkRemote(%q) = %v, want an error: %t", address, err, local)
		}
	}
}
