package highwater

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// hangReads makes each read of a file hang until the test ends, and counts the reads.
func hangReads[T any](t *testing.T, file *reloadable[T]) *atomic.Int32 {
	reads := new(atomic.Int32)
	ended := make(chan struct{})
	t.Cleanup(func() { close(ended) })
	read := file.read
	file.read = func() (T, *Error) {
		reads.Add(1)
		<-ended
		return read()
	}
	return reads
}

func TestHungTokenFileHoldsUpOnlyARejectedCallUntilItsContextEnds(t *testing.T) {
	client, _ := scripted(t, Config{TokenFile: writeFile(t, "secret", 0o600)}, func(e exchange) (response, *failure) {
		if e.key == "rejected" {
			return replyProblem("unauthenticated", false, "")
		}
		return e.grant(int(e.number))
	})
	reads := hangReads(t, client.caller.sender.token)
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	rejected := start(func() (Grant, error) { return client.LeaseWithKey(ctx, "photos", 1, "rejected") })
	waitUntil(t, func() bool { return reads.Load() > 0 })

	must(client.Lease(background, "photos", 1))
	cancel()

	equal(t, fails(t, errorOf(rejected()), ErrRefused).Code, "unauthenticated")
	equal(t, reads.Load(), 1)
}

func TestReloadDoesNotRelyOnAReadThatBeganEarlier(t *testing.T) {
	contents := make(chan string, 2)
	contents <- "old"
	file, _ := load(func() (string, *Error) { return <-contents, nil })
	file.startRead()

	// The read in flight ends with the old content only after the reload has begun.
	var once sync.Once
	ctx, cancel := context.WithTimeout(background, patience)
	defer cancel()
	file.reload(ctx, func(token string) bool {
		once.Do(func() {
			contents <- "old"
			contents <- "new"
		})
		return token == "old"
	})

	equal(t, file.current(), "new")
}

// tlsClient returns a client of a TLS server, its roots, and the path of its CA file.
func tlsClient(t *testing.T) (*Client, *reloadable[*x509.CertPool], string) {
	server := httptest.NewTLSServer(http.HandlerFunc(grantOne))
	t.Cleanup(server.Close)
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	path := writeFile(t, string(certificate), 0o600)
	client := open(t, New, Config{URLs: []string{server.URL}, CAFile: path})
	return client, client.caller.sender.transport.(*httpTransport).roots, path
}

func TestClientOfATunnelVerifiesMembersWithTheCAFile(t *testing.T) {
	direct, _, path := tlsClient(t)
	member := direct.caller.sender.nodes.configured[0]
	reach := func(path string) *failure {
		client := open(t, New, Config{URLs: []string{"127.0.0.1:1"}, CAFile: path})
		_, failed := client.caller.sender.transport.send(background, member, request{method: http.MethodGet, path: "/livez"}, "")
		return failed
	}

	equal(t, reach(path), nil)
	equal(t, strings.Contains(reach(path+".missing").message, "cannot read the CA file"), true)
}

func TestHungCAFileStopsNoConnection(t *testing.T) {
	client, roots, _ := tlsClient(t)
	reads := hangReads(t, roots)
	for _, name := range []string{"first", "second"} {
		client.Discard()
		succeed(client.CreateSequence(background, name))
	}
	waitUntil(t, func() bool { return reads.Load() > 0 })
	equal(t, reads.Load(), 1)
}

func TestReplacedCAFileIsUsedAndAMissingOneIsIgnored(t *testing.T) {
	client, roots, path := tlsClient(t)
	// The client starts with CAs that did not sign the server's certificate.
	outdated := x509.NewCertPool()
	roots.value.Store(&outdated)
	succeed(client.CreateSequence(background, "first"))

	succeed(os.Remove(path))
	equal(t, roots.startRead().awaitAtMost(background, time.Minute), true)
	client.Discard()
	succeed(client.CreateSequence(background, "second"))
}
