package highwater

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func TestHungProbeAndHungLeaseAtTheOnlyURLAreRetried(t *testing.T) {
	t.Parallel()
	var probes, leases, hanging atomic.Int32
	ended := make(chan struct{})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodGet && probes.Add(1) == 1:
			hanging.Add(1)
			defer hanging.Add(-1)
			<-r.Context().Done()
		case r.Method == http.MethodGet && hanging.Load() == 0:
			t.Error("the second probe did not overlap the first")
		case r.Method == http.MethodPost && leases.Add(1) == 1:
			<-ended
		}
		writeGrant(w, 1, 1)
	}))
	defer proxy.Close()
	defer close(ended)
	must(open(t, New, Config{URLs: []string{proxy.URL}}).Lease(background, "photos", 1))
}

func TestDeadAddressesAreSkipped(t *testing.T) {
	ctx, cancel := context.WithTimeout(background, patience)
	defer cancel()
	// Many addresses shorten the delay between them.
	addresses := make([]net.IPAddr, 1000)
	addresses[2].Zone = "alive"
	must(race(ctx, addresses, func(ip net.IPAddr) (net.Conn, error) {
		if ip.Zone != "alive" {
			<-ctx.Done()
		}
		return new(net.TCPConn), ctx.Err()
	}))
}

func TestErrorWrapsItsNetworkCause(t *testing.T) {
	cause := &net.DNSError{Err: "no such host"}
	// The client's timeout ends the call in the first case, and the context in the second.
	for _, timeout := range []time.Duration{timeoutMin, time.Minute} {
		client := open(t, New, Config{URLs: []string{"ids.test:1"}, Timeout: timeout, OnRefillError: func(string, error) {}})
		resolverOf(client).lookupHost = func(context.Context, string) ([]net.IPAddr, error) { return nil, cause }
		// On a busy machine, a call may time out before its first attempt.
		waitUntil(t, func() bool {
			ctx, cancel := context.WithTimeout(background, 2*timeoutMin)
			defer cancel()
			err := errorOf(must(client.Sequence("photos")).Next(ctx))
			return strings.Contains(err.Error(), cause.Err) && fails(t, err, ErrUnavailable, context.DeadlineExceeded, cause) != nil
		})
	}
}

func TestTimeoutNamesALookupThatHangs(t *testing.T) {
	client := open(t, New, Config{URLs: []string{"ids.test:1"}})
	started := make(chan struct{})
	ended := make(chan struct{})
	defer close(ended)
	var once sync.Once
	resolverOf(client).lookupHost = func(context.Context, string) ([]net.IPAddr, error) {
		once.Do(func() { close(started) })
		<-ended
		return nil, context.Canceled
	}
	fails(t, errorOf(client.Lease(canceled(), "photos", 1)), ErrUnavailable)
	receive(t, started)

	ctx, cancel := context.WithTimeout(background, 0)
	defer cancel()
	waitUntil(t, func() bool { return strings.Contains(errorOf(client.Lease(ctx, "photos", 1)).Error(), lookupHint) })
}

func TestTLSConfigSuppliesRootsAndAClientCertificate(t *testing.T) {
	proxy := httptest.NewUnstartedServer(http.HandlerFunc(grantOne))
	proxy.EnableHTTP2 = true
	proxy.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	proxy.StartTLS()
	defer proxy.Close()
	own := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: proxy.TLS.Certificates, NextProtos: []string{"h2"}}
	own.RootCAs.AddCert(proxy.Certificate())
	t.Setenv("HIGHWATER_CA_CERT", "missing")

	must(open(t, New, Config{URLs: []string{proxy.URL}, TLSConfig: own}).Lease(background, "photos", 1))

	equal(t, append(own.NextProtos, own.ServerName), []string{"h2", ""})
	fails(t, errorOf(New(Config{TLSConfig: own, CAFile: "ca.crt"})), ErrInvalid)
}
