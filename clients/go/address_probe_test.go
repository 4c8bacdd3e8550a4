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
	"time"
)

// inDNSOutage returns a client of cluster "a" whose lookups fail. The last address of its only URL
// is the server's, and is a day old.
func inDNSOutage(t *testing.T, server *httptest.Server, host, prefix string, config Config) *Client {
	t.Cleanup(server.Close)
	address := server.Listener.Addr().(*net.TCPAddr)
	config.URLs = []string{strings.Replace(server.URL, address.IP.String(), host, 1) + prefix}
	client := open(t, New, config)
	client.fence.current = identity{"a", 1}
	client.caller.topology.status = checkConfirmed
	client.caller.topology.refreshAfter = time.Now().Add(time.Hour)
	// A busy machine must not fail the only attempt. The new pool uses this timeout.
	client.caller.sender.transport.(*httpTransport).connectTimeout = patience
	client.Discard()
	r := resolverOf(client)
	r.lookupHost = func(context.Context, string) ([]net.IPAddr, error) { return nil, errNoSuchHost }
	record, failed := r.start(host)
	receive(t, failed.done)
	record.succeeded.Store(&lookup{addresses: []net.IPAddr{{IP: address.IP}}, ended: time.Now().Add(-24 * time.Hour)})
	return client
}

// attemptLease sends one attempt to the client's only URL.
func attemptLease(client *Client) *failure {
	ctx, cancel := context.WithTimeout(background, patience)
	defer cancel()
	lease := request{method: http.MethodPost, path: "/v1/sequences/photos/leases"}
	_, failed := client.caller.sender.attempt(ctx, client.caller.topology.nodes.configured[0], lease)
	return failed
}

func TestProbeHasTheHostThePrefixAndTheRotatedToken(t *testing.T) {
	path := writeFile(t, "old", 0o600)
	var probe atomic.Value
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer new" {
			writeRejection(w, "unauthenticated", "")
			return
		}
		if r.Method == http.MethodGet {
			probe.Store("http://" + r.Host + r.RequestURI)
		}
		writeGrant(w, 1, 1)
	}))
	client := inDNSOutage(t, server, "ids.test", "/ids", Config{TokenFile: path})
	succeed(os.WriteFile(path, []byte("new"), 0o600))

	must(client.Lease(background, "photos", 1))

	equal[any](t, probe.Load(), client.caller.topology.nodes.configured[0]+"/v1/cluster?timeout=10ms")
}

func TestLastAddressOfAnotherClusterGetsNoRequestAndTheErrorNamesDNS(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/cluster" {
			t.Errorf("the other cluster received %s", r.URL)
		}
		fmt.Fprint(w, `{"cluster":"b","epoch":2}`)
	}))
	client := inDNSOutage(t, server, "ids.test", "", Config{})

	for attempt := 0; attempt < 2; attempt++ {
		failed := attemptLease(client)
		equal(t, failed.kind, notApplied)
		equal(t, strings.Contains(failed.message, "DNS") && strings.Contains(failed.message, "cluster b"), true)
		equal(t, errors.As(failed.toError(ErrUnavailable), new(*net.DNSError)), true)
	}
	equal(t, client.fence.cluster(), "a")
	equal(t, client.caller.topology.status, checkConfirmed)
}

func TestAnswerThatFollowsADisputeIsFreshForAMinute(t *testing.T) {
	for _, test := range []struct {
		reply     response
		isDispute bool
	}{
		{response{status: 200, body: []byte(`{"cluster":"b","epoch":2}`)}, true},
		{response{status: 401, body: []byte(`{"code":"unauthenticated","outcome":"not_applied"}`)}, true},
		{response{status: 200, body: []byte("Welcome")}, false},
		{response{status: 502}, false},
	} {
		var reply atomic.Pointer[response]
		client := inDNSOutage(t, httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodGet {
				writeGrant(w, 1, 1)
				return
			}
			w.WriteHeader(reply.Load().status)
			w.Write(reply.Load().body)
		})), "ids.test", "", Config{})
		r := resolverOf(client)
		record, _ := r.start("ids.test")
		addresses := record.succeeded.Load().addresses
		// isFresh lets time pass, with an answer at its beginning.
		isFresh := func(age time.Duration) bool {
			if since := record.disputedSince.Load(); since != nil {
				*since = since.Add(-age)
			}
			record.succeeded.Store(&lookup{addresses: addresses, ended: time.Now().Add(-age)})
			return must(r.resolve(background, "ids.test", 0, time.Hour)).lookupErr == nil
		}

		reply.Store(&test.reply)
		for attempt := 0; attempt < 2; attempt++ {
			equal(t, attemptLease(client) != nil, true)
		}
		equal(t, isFresh(30*time.Second), test.isDispute)
		equal(t, isFresh(61*time.Second), false)

		reply.Store(&response{status: 200, body: []byte(`{"cluster":"a","epoch":1}`)})
		equal(t, attemptLease(client) == nil, true)
		equal(t, isFresh(30*time.Second), false)
	}
}

func TestCertificateAtALastAddressMustHaveTheHostName(t *testing.T) {
	// The test server's certificate lists example.com and the server's IP address.
	for host, isValid := range map[string]bool{"example.com": true, "ids.test": false} {
		server := httptest.NewTLSServer(http.HandlerFunc(grantOne))
		own := &tls.Config{RootCAs: x509.NewCertPool()}
		own.RootCAs.AddCert(server.Certificate())
		client := inDNSOutage(t, server, host, "", Config{TLSConfig: own})

		failed := attemptLease(client)

		equal(t, failed == nil, isValid)
		equal(t, isValid || errors.As(failed.cause, new(x509.HostnameError)), true)
	}
}

func TestOnlyTheOwnClusterOrAProxyWithoutTheRoutePassesAProbe(t *testing.T) {
	for _, test := range []struct {
		status int
		body   string
		passes bool
	}{
		{200, `{"cluster":"a","epoch":1}`, true},
		{200, `{"cluster":"b","epoch":2}`, false},
		{200, "Welcome", false},
		{200, "{}", false},
		{302, "Found", true},
		{404, "Not Found", true},
		{401, "Unauthorized", true},
		{502, "Bad Gateway", false},
		{401, `{"code":"unauthenticated","outcome":"not_applied"}`, false},
		{429, `{"code":"quota","outcome":"not_applied","retryable":true}`, false},
	} {
		if err := checkProbe(response{status: test.status, body: []byte(test.body)}, "a"); (err == nil) != test.passes {
			t.Errorf("%v: got %v", test, err)
		}
	}
}

// probeTarget returns the target of a probe, and a connector at which only the address "alive" responds.
func probeTarget(t *testing.T, probes *atomic.Int32) (*dialTarget, connector) {
	ctx, cancel := context.WithTimeout(background, patience)
	t.Cleanup(cancel)
	node := scriptedNode(t, grantOne)
	connect := func(ctx context.Context, addresses []net.IPAddr) (net.Conn, error) {
		probes.Add(1)
		if addresses[0].Zone != "alive" {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return net.Dial("tcp", strings.TrimPrefix(node, "http://"))
	}
	return &dialTarget{ctx: ctx, node: node, cluster: "a", refreshWait: patience}, connect
}

func TestDeadLastAddressDoesNotHideAnother(t *testing.T) {
	target, connect := probeTarget(t, new(atomic.Int32))
	equal(t, must(probeAll(target, []net.IPAddr{{Zone: "dead"}, {Zone: "alive"}}, connect)).Zone, "alive")
}

func TestPassedProbeServesOtherConnectionsUntilItExpires(t *testing.T) {
	var probes atomic.Int32
	target, connect := probeTarget(t, &probes)
	p := newProber()
	setEnd := func(ended time.Time) {
		for _, probe := range p.shared {
			probe.ended = ended
		}
	}
	must(p.choose(target, addressNamed("alive"), connect))

	setEnd(time.Now().Add(patience))
	must(p.choose(target, addressNamed("alive"), connect))
	equal(t, probes.Load(), 1)

	setEnd(time.Now().Add(-2 * time.Second))
	must(p.choose(target, addressNamed("alive"), connect))
	equal(t, probes.Load(), 2)

	target.cluster = "b"
	equal(t, errorOf(p.choose(target, addressNamed("alive"), connect)) != nil, true)
}

func TestHungProbeDoesNotHoldUpAHedge(t *testing.T) {
	var probes atomic.Int32
	target, connect := probeTarget(t, &probes)
	target.refreshWait = time.Millisecond
	p := newProber()
	go p.choose(target, addressNamed("alive"), func(ctx context.Context, _ []net.IPAddr) (net.Conn, error) {
		return connect(ctx, addressNamed("dead"))
	})
	waitUntil(t, func() bool { return probes.Load() == 1 })

	must(p.choose(target, addressNamed("alive"), connect))
}
