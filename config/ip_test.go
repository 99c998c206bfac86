package config

import (
	"slices"
	"testing"
)

func TestAddressFilter(t *testing.T) {
	files := accessFiles()
	r := mustParse(t, routeEntry("ip: {allow: [192.0.2.1, 10.0.0.0/8], deny: ['::ffff:10.1.1.1'], "+
		"allow_file: ./partners.txt, deny_file: ./blocked.txt}"), files)
	ip := r.Routes["/"].GetIp()
	if !slices.Equal(ip.GetAllow(), []string{"10.0.0.0/8", "192.0.2.1/32"}) || !slices.Equal(ip.GetDeny(), []string{"10.1.1.1/32"}) {
		t.Errorf("got %v", ip)
	}
	if text, ok := r.Files[ip.GetDenyFile()]; string(r.Files[ip.GetAllowFile()]) != "192.0.2.0/24\n" || !ok ||
		string(text) != "# no addresses\n" {
		t.Errorf("the files are %q", r.Files)
	}
	if r := mustParse(t, routeEntry("ip: {deny: []}"), nil); r.Routes["/"].GetIp() != nil {
		t.Error("a filter that filters nothing is stored")
	}
	classic := mustParse(t, routeEntry("ip: {allow_file: f}"), map[string][]byte{"f": []byte("# lines of a classic Mac\r10.0.0.1\r")})
	if text := classic.Files[classic.Routes["/"].GetIp().GetAllowFile()]; string(text) != "10.0.0.1\n" {
		t.Errorf("the list is %q", text)
	}
	const at = "3: server.reverse_proxy[0].ip"
	wantProblems(t, routeEntry("ip: {allow: []}"), nil,
		at+".allow: an empty list would allow every client: add a network, or remove the key")
	wantProblems(t, routeEntry("ip: {allow_file: ./blocked.txt}"), files,
		at+`.allow_file: "./blocked.txt" contains no addresses: add the addresses of the allowed clients`)
	wantProblems(t, routeEntry("ip: {deny_file: f}"), map[string][]byte{"f": []byte("10.0.0.1\r\n10.0.0.1/8\r\nhunter2")},
		at+`.deny_file: "f", line 2: has host bits set: use 10.0.0.0/8, or omit the prefix length`,
		at+`.deny_file: "f", line 3: is not an address: expected an IP address such as 192.0.2.1, or a network such as 192.0.2.0/24`)
}
