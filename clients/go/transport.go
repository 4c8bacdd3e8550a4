package highwater

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	connectTimeoutMax = time.Second
	// idleTimeout is shorter than a node's, because a request on a closing connection has an
	// unknown outcome.
	idleTimeout = 5 * time.Second
	timeoutHint = "check the node's load and the network path to it, or raise the timeout"
	lookupHint  = "check this machine's DNS servers, or raise the timeout"
)

type request struct {
	method string
	path   string
	// isLocal lets a node serve a read from its own state, without a quorum.
	isLocal bool
	body    []byte
	key     string
	// nodeTimeout limits the node's timeout, unless it is 0.
	nodeTimeout time.Duration
	// isHedged is whether another attempt of the same request is in flight.
	isHedged bool
	// isOptional marks a request for a reserve, which must leave part of a rate quota to other requests.
	isOptional bool
}

type response struct {
	status int
	header http.Header
	body   []byte
}

// transport is the client's interface to the network, which the fake cluster replaces.
type transport interface {
	// send sends a request at most once. The context has a deadline, and the secret may be empty.
	send(ctx context.Context, node string, r request, secret string) (response, *failure)
	// disconnect makes later requests use new connections.
	disconnect()
	// pendingLookup returns a host whose DNS lookup is in flight, if there is one.
	pendingLookup() (string, bool)
}

// httpTransport speaks HTTP/1.1. It calls RoundTrip on its own http.Transport, so it follows no
// redirect and ignores the proxy variables.
type httpTransport struct {
	dialer dialer
	tls    *tls.Config
	roots  *reloadable[*x509.CertPool]
	pool   atomic.Pointer[http.Transport]
}

func newHTTPTransport(config Config) (transport, *Error) {
	path := config.CAFile
	if !some(config.URLs, usesTLS) {
		path = ""
	}
	roots, err := load(func() (*x509.CertPool, *Error) { return readRoots(path) })
	t := &httpTransport{tls: new(tls.Config), roots: roots}
	t.dialer = dialer{timeout: lesser(connectTimeoutMax, config.Timeout/4), lookupHost: net.DefaultResolver.LookupIPAddr}
	if config.TLSConfig != nil {
		t.tls = config.TLSConfig.Clone()
	}
	// A configuration that is shared with net/http may offer HTTP/2.
	t.tls.NextProtos = nil
	t.tls.MinVersion = greater(t.tls.MinVersion, tls.VersionTLS12)
	t.pool.Store(t.newPool())
	return t, err
}

func (t *httpTransport) newPool() *http.Transport {
	return &http.Transport{
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return t.dialer.dial(ctx, address, nil)
		},
		DialTLSContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			config := t.tls.Clone()
			if config.RootCAs == nil {
				config.RootCAs = t.roots.reload()
			}
			return t.dialer.dial(ctx, address, config)
		},
		DisableCompression:  true,
		IdleConnTimeout:     idleTimeout,
		MaxIdleConnsPerHost: firstAttemptsMax,
	}
}

// disconnect replaces the pool, because a connection that is in use would return to the old one.
func (t *httpTransport) disconnect() { t.pool.Swap(t.newPool()).CloseIdleConnections() }

func (t *httpTransport) pendingLookup() (string, bool) { return t.dialer.pendingLookup() }

func (t *httpTransport) send(ctx context.Context, node string, r request, secret string) (response, *failure) {
	var resolved, connected atomic.Bool
	trace := &httptrace.ClientTrace{
		ConnectStart: func(_, _ string) { resolved.Store(true) },
		GotConn:      func(httptrace.GotConnInfo) { connected.Store(true) },
	}
	received, err := t.exchange(httptrace.WithClientTrace(ctx, trace), node, r, secret)
	if err == nil {
		return received, nil
	}
	kind := notApplied
	format := "cannot connect to %s (%v)"
	hint := hintFor(err)
	if connected.Load() {
		kind = maybeApplied
		format = "%s sent no complete response (%v)"
	} else if hint == timeoutHint && !resolved.Load() && hostIP(node) == nil {
		format = "the DNS lookup for %s timed out (%v)"
		hint = lookupHint
	}
	return response{}, &failure{kind: kind, message: fmt.Sprintf(format, node, err), hint: hint, cause: err}
}

func (t *httpTransport) exchange(ctx context.Context, node string, r request, secret string) (response, error) {
	url := fmt.Sprintf("%s%s?timeout=%dms", node, r.path, nodeTimeout(r, timeLeft(ctx)).Milliseconds())
	if r.isLocal {
		url += "&consistency=local"
	}
	outgoing, err := http.NewRequestWithContext(ctx, r.method, url, nil)
	if err != nil {
		return response{}, err
	}
	if r.body != nil {
		// Without GetBody, net/http cannot silently resend a request that has an idempotency key.
		// A rejection of the second copy would hide that the first may have been applied.
		outgoing.Body = io.NopCloser(bytes.NewReader(r.body))
		outgoing.ContentLength = int64(len(r.body))
		outgoing.Header.Set("Content-Type", "application/json")
	}
	if r.key != "" {
		outgoing.Header.Set("Idempotency-Key", r.key)
	}
	if r.isOptional {
		outgoing.Header.Set("Highwater-Optional", "true")
	}
	// With either value, the node cancels the request if its connection closes.
	outgoing.Header.Set("Highwater-Hedged", strconv.FormatBool(r.isHedged))
	if secret != "" {
		outgoing.Header.Set("Authorization", "Bearer "+secret)
	}
	incoming, err := t.pool.Load().RoundTrip(outgoing)
	if err != nil {
		return response{}, err
	}
	defer incoming.Body.Close()
	body, err := readLimited(incoming.Body)
	return response{status: incoming.StatusCode, header: incoming.Header, body: body}, err
}

func hintFor(err error) string {
	var network net.Error
	switch {
	case errors.Is(err, context.Canceled):
		return "the call was canceled"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "nothing is listening there: start the node, or correct the host and port"
	case errors.As(err, new(*net.DNSError)):
		return "check the spelling of the host name, and DNS"
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return "set CAFile or HIGHWATER_CA_CERT to the cluster's CA certificate, or add it to TLSConfig.RootCAs if that is set"
	case errors.As(err, new(x509.HostnameError)):
		return "use a host that the node's certificate lists, or reissue the certificate for this host"
	case errors.As(err, new(x509.CertificateInvalidError)):
		return "renew the node's certificate, or correct this machine's clock"
	case errors.As(err, new(tls.RecordHeaderError)):
		return "use http:// if the node runs without TLS"
	case errors.As(err, &network) && network.Timeout():
		return timeoutHint
	}
	return "check that the node is running and that the URL has its API port and the right scheme"
}
