package highwater

import (
	"crypto/tls"
	"strings"
	"testing"
)

var (
	remoteAddresses = []string{
		"node.invalid:7101", "192.0.2.1:7101", "[2001:db8::1]:7101",
		"0.0.0.0:7101", "localhost.invalid:7101", "127.0.0.1.invalid:7101",
	}
	loopbackAddresses = []string{"localhost:7101", "127.0.0.1:7101", "127.8.9.10:7101", "[::1]:7101"}
)

func hasScheme(t *testing.T, config Config, addresses []string, scheme string) {
	t.Helper()
	for _, address := range addresses {
		config.URLs = []string{address}
		equal(t, listOf(t, config).configured, []string{scheme + address})
	}
}

func listOf(t *testing.T, config Config) *nodeList {
	t.Helper()
	config, err := config.withEnvironment()
	succeed(public(err))
	nodes, err := newNodeList(config)
	succeed(public(err))
	return nodes
}

func TestHarmlessAddressesStayPlain(t *testing.T) {
	secured := Config{Token: "secret", CAFile: "ca.crt"}
	hasScheme(t, Config{}, union(remoteAddresses, loopbackAddresses), "http://")
	hasScheme(t, secured, loopbackAddresses, "http://")
	hasScheme(t, secured, []string{"http://node.invalid:7101"}, "")
}

func TestTokenOrCASelectsHTTPS(t *testing.T) {
	for _, config := range []Config{{Token: "secret"}, {TokenFile: "token"}, {CAFile: "ca.crt"}, {TLSConfig: new(tls.Config)}} {
		hasScheme(t, config, remoteAddresses, "https://")
	}
	for _, variable := range []string{"HIGHWATER_TOKEN_FILE", "HIGHWATER_CA_CERT"} {
		t.Run(variable, func(t *testing.T) {
			t.Setenv(variable, "file")
			hasScheme(t, Config{}, remoteAddresses, "https://")
		})
	}
}

func TestMemberIsPlainOnlyIfEveryListedURLSaysSo(t *testing.T) {
	member := func(urls, token, address string) string {
		node, _ := listOf(t, Config{URLs: strings.Split(urls, ","), Token: token}).memberURL(address)
		return node
	}
	for urls, scheme := range map[string]string{
		"127.0.0.1:1":                            "https",
		"a.invalid:1":                            "https",
		"https://a.invalid:1":                    "https",
		"127.0.0.1:1,a.invalid:1":                "https",
		"http://a.invalid:1,b.invalid:1":         "https",
		"http://a.invalid:1,https://b.invalid:1": "https",
		"http://127.0.0.1:1":                     "http",
		"http://a.invalid:1,HTTP://b.invalid:1":  "http",
	} {
		equal(t, member(urls, "secret", "member.invalid:1"), scheme+"://member.invalid:1")
	}
	equal(t, member("127.0.0.1:1", "secret", "127.0.0.1:2"), "http://127.0.0.1:2")
	equal(t, member("a.invalid:1", "", "member.invalid:1"), "http://member.invalid:1")
	equal(t, member("127.0.0.1:1", "secret", "http://member.invalid:1"), "")
}
