package highwater

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
)

var (
	serverAddress = net.IPAddr{IP: net.IPv4(127, 0, 0, 1)}
	// unusedAddress appears only in answers to which no test connects.
	unusedAddress = net.IPAddr{Zone: "unused"}
)

// namedServer is a server, and a client of cluster "a" whose only URL has a host name for that server.
type namedServer struct {
	t      *testing.T
	client *Client
	host   string
	// addresses has the result of each lookup, which fails if there are none.
	addresses atomic.Pointer[[]net.IPAddr]
}

// inDNSOutage returns a server whose address is the last address of the host name.
func inDNSOutage(t *testing.T, server *httptest.Server, host string, config Config) *namedServer {
	t.Cleanup(server.Close)
	config.URLs = []string{strings.Replace(server.URL, serverAddress.String(), host, 1)}
	n := &namedServer{t: t, client: open(t, New, config), host: host}
	n.client.fence.current = identity{"a", 1}
	// A busy machine must not fail the only attempt.
	n.client.caller.sender.transport.(*httpTransport).connectTimeout = patience
	resolverOf(n.client).lookupHost = func(context.Context, string) ([]net.IPAddr, error) {
		if addresses := *n.addresses.Load(); addresses != nil {
			return addresses, nil
		}
		return nil, errNoSuchHost
	}
	n.answerOnce(serverAddress)
	return n
}

// answerOnce lets one lookup return these addresses. Later lookups fail.
func (n *namedServer) answerOnce(addresses ...net.IPAddr) {
	n.addresses.Store(&addresses)
	// The first lookup may have been in flight already.
	for lookups := 0; lookups < 2; lookups++ {
		_, current := resolverOf(n.client).start(n.host)
		receive(n.t, current.done)
	}
	n.addresses.Store(new([]net.IPAddr))
}

func (n *namedServer) attempt(r request) (response, *failure) {
	ctx, cancel := context.WithTimeout(background, patience)
	defer cancel()
	return n.client.caller.sender.attempt(ctx, n.client.caller.topology.nodes.configured[0], r, nil)
}

func TestCertificateAtALastAddressMustHaveTheHostName(t *testing.T) {
	// The test server's certificate lists example.com and the server's IP address.
	for host, isValid := range map[string]bool{"example.com": true, "ids.test": false} {
		server := httptest.NewTLSServer(http.HandlerFunc(grantOne))
		own := &tls.Config{RootCAs: x509.NewCertPool()}
		own.RootCAs.AddCert(server.Certificate())
		n := inDNSOutage(t, server, host, Config{TLSConfig: own})
		addressed := leaseRequest
		addressed.address = &serverAddress

		for _, r := range []request{leaseRequest, addressed} {
			_, failed := n.attempt(r)
			equal(t, failed == nil, isValid)
			equal(t, isValid || errors.As(failed.cause, new(x509.HostnameError)), true)
		}
	}
}

func TestConnectionToALastAddressIsReusedUnlessALaterAnswerLacksIt(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Peer", r.RemoteAddr)
		grantOne(w, r)
	}))
	n := inDNSOutage(t, server, "ids.test", Config{})
	lease := func(isFromLastAddress bool) string {
		received, failed := n.attempt(request{method: http.MethodPost, path: leaseRequest.path, body: []byte("{}")})
		equal(t, failed, nil)
		equal(t, received.isFromLastAddress(), isFromLastAddress)
		return received.header.Get("Peer")
	}
	first := lease(true)
	n.answerOnce(serverAddress)
	equal(t, lease(false), first)

	// The next connection's own lookup leads back to the server. It has no last addresses to prefer.
	n.answerOnce(unusedAddress)
	resolverOf(n.client).track(nil)
	n.addresses.Store(&[]net.IPAddr{serverAddress})
	fresh := lease(false)
	equal(t, fresh != first, true)

	n.answerOnce(unusedAddress)
	equal(t, lease(false), fresh)
}

func TestAnswerWithOtherAddressesEndsTheWaitForLastAddresses(t *testing.T) {
	r, lookups := heldResolver(t)
	answer(t, r, lookups, addressNamed("dead"))
	last := must(startResolve(r, "ids.test", 0)())
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	tried := make(chan string, 3)
	connected := start(func() (net.Conn, error) {
		return connectToLastAddresses(ctx, new(dialTarget), last, func(ctx context.Context, found resolution) (net.Conn, error) {
			tried <- found.addresses[0].Zone
			if found.lookupErr != nil {
				<-ctx.Done()
			}
			return nil, ctx.Err()
		})
	})
	equal(t, receive(t, tried), "dead")

	answer(t, r, lookups, addressNamed("dead"))
	answer(t, r, lookups, addressNamed("new"))

	must(connected())
	equal(t, receive(t, tried), "new")
}

func TestNextConnectionStartsAfterTheAvoidedAddress(t *testing.T) {
	addresses := []net.IPAddr{{Zone: "a"}, {Zone: "b"}, {Zone: "c"}}
	equal(t, startAfter(addresses, addresses[1]), []net.IPAddr{{Zone: "c"}, {Zone: "a"}, {Zone: "b"}})
	equal(t, startAfter(addresses, net.IPAddr{}), []net.IPAddr{{Zone: "a"}, {Zone: "b"}, {Zone: "c"}})
}

func TestOtherServerAtALastAddressFailsOnlyTheAttemptAndLosesItsConnection(t *testing.T) {
	for _, test := range []struct {
		status int
		body   string
		kind   failureKind
	}{
		{200, "Welcome", notApplied},
		{200, "{}", notApplied},
		{404, "Not Found", notApplied},
		{502, "Bad Gateway", maybeApplied},
		{409, otherClusterBody, notApplied},
	} {
		peers := make(chan string, 2)
		n := inDNSOutage(t, httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			peers <- r.RemoteAddr
			w.WriteHeader(test.status)
			fmt.Fprint(w, test.body)
		})), "ids.test", Config{})

		for attempt := 0; attempt < 2; attempt++ {
			_, failed := n.attempt(leaseRequest)
			equal(t, failed.kind, test.kind)
			equal(t, failed.code(), "")
			equal(t, strings.Contains(failed.message, "DNS"), true)
			equal(t, errors.As(failed.cause, new(*net.DNSError)), true)
			equal(t, n.client.caller.sender.outage.Load(), failed)
		}
		equal(t, receive(t, peers) != receive(t, peers), true)
	}
}

func TestRejectedTokenAtALastAddressIsARefusalOnlyInTheCheckAndWithoutANewToken(t *testing.T) {
	path := writeFile(t, "old", 0o600)
	n := inDNSOutage(t, httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		writeRejection(w, "unauthenticated")
	})), "ids.test", Config{TokenFile: path})
	check := clusterRequest
	check.isUnnamed = true

	_, failed := n.attempt(leaseRequest)
	equal(t, failed.kind, rejected)
	_, failed = n.attempt(check)
	equal(t, failed.kind, notApplied)
	equal(t, failed.hint, lookupHint)

	succeed(os.WriteFile(path, []byte("new"), 0o600))
	_, failed = n.attempt(check)
	equal(t, failed.kind, notApplied)
	equal(t, failed.code(), "unauthenticated")
}

func TestCheckIgnoresAnotherClusterAtALastAddressUntilDNSConfirmsIt(t *testing.T) {
	n := inDNSOutage(t, httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Highwater-Cluster") != "" {
			t.Error("the check named a cluster")
		}
		fmt.Fprint(w, `{"cluster":"b","epoch":2}`)
	})), "ids.test", Config{})
	check := clusterRequest
	check.isUnnamed = true
	state := func() nodeState {
		received, failed := n.attempt(check)
		return newReport("", received, failed, "").state
	}
	equal(t, state(), nodeDown)

	// The next connection uses a last address too, so only the mark can confirm it.
	n.answerOnce(serverAddress)
	equal(t, state(), nodeMember)
	equal(t, state(), nodeDown)
}

func TestRefusalOnAConnectionToAFreshAnswerNeedsNoLookup(t *testing.T) {
	var isRestored atomic.Bool
	n := inDNSOutage(t, httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isRestored.Load() && r.Header.Get("Highwater-Cluster") != "" {
			writeRejection(w, "other_cluster")
		} else {
			fmt.Fprint(w, `{"sequence":"photos"}`)
		}
	})), "ids.test", Config{})
	read := request{method: http.MethodGet, path: sequencePath("photos"), sequence: "photos", callTimeout: patience}
	n.attempt(read)
	n.answerOnce(serverAddress)
	isRestored.Store(true)

	_, failed := n.attempt(read)

	equal(t, failed, nil)
}

func TestSuccessIsFromANodeOnlyWithItsHeaderOrTheExpectedField(t *testing.T) {
	create := request{method: http.MethodPut, path: sequencePath("photos"), sequence: "photos"}
	for _, test := range []struct {
		request    request
		node, body string
		isFromNode bool
	}{
		{create, "", `{"status":"up"}`, false},
		{create, "", `{"cluster":"a"}`, false},
		{create, "", `{"sequence":"photos"}`, true},
		{create, "1", "{}", true},
		{clusterRequest, "", `{"status":"up"}`, false},
		{clusterRequest, "", `{"cluster":"a"}`, true},
		{leaseRequest, "1", `{"sequence":"photos"}`, false},
	} {
		received := response{status: 200, header: http.Header{"Highwater-Node": {test.node}}, body: []byte(test.body)}
		if isFromNode(test.request, received, nil) != test.isFromNode {
			t.Errorf("wrong result for %s to %q", test.body, test.request.path)
		}
	}
}
