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
	// sequence is the sequence that the path names, if any.
	sequence string
	// isLocal lets a node serve a read from its own state, without a quorum.
	isLocal bool
	body    []byte
	key     string
	// nodeTimeout limits the node's timeout, unless it is 0.
	nodeTimeout time.Duration
	// callTimeout is the time that the call had when it began. The requests of one refill share it.
	callTimeout time.Duration
	// isHedged is whether another attempt of the same request is in flight.
	isHedged bool
	// isOptional marks a request for a reserve, which must leave part of a rate quota to other requests.
	isOptional bool
	// cluster is the client's current or pinned cluster, or "" if it knows none.
	cluster string
	// isUnnamed omits the header that names the cluster, so that a node of any cluster serves the request.
	isUnnamed bool
	// address, unless it is nil, makes the request use a connection of its own to this address.
	address *net.IPAddr
	// onConnection, unless it is nil, receives the connection before the request is written to it.
	onConnection func(*connection)
}

func (r request) isLease() bool { return r.method == http.MethodPost }

type response struct {
	status int
	header http.Header
	body   []byte
	// cluster is the cluster that the body of a success names, if any. The sender sets it.
	cluster string
	// address is the address that responded.
	address net.IPAddr
	// lookupErr is nil unless that is a last address, and explains why the client used it.
	lookupErr error
}

func (r response) isFromLastAddress() bool { return r.lookupErr != nil }

// transport is the client's interface to the network, which the fake cluster replaces.
type transport interface {
	// send sends a request at most once. The context has a deadline, and the secret may be empty.
	send(ctx context.Context, node string, r request, secret string) (response, *failure)
	// disconnect makes later requests use new connections.
	disconnect()
	// leave closes the connections to one node. The next one starts with an address other than this one.
	leave(node string, address net.IPAddr)
	// track looks up the host names of these nodes in the background, and forgets all other names.
	track(nodes []string)
}

// httpTransport speaks HTTP/1.1. It calls RoundTrip on its own http.Transport, so it follows no
// redirect and ignores the proxy variables.
type httpTransport struct {
	connectTimeout time.Duration
	resolver       *resolver
	tls            *tls.Config
	roots          *reloadable[*x509.CertPool]
	pools          pools
}

func newHTTPTransport(resolver *resolver, config Config) (transport, *Error) {
	roots := &reloadable[*x509.CertPool]{read: func() (*x509.CertPool, *Error) { return readRoots(config.CAFile) }}
	t := &httpTransport{resolver: resolver, tls: new(tls.Config), roots: roots}
	t.pools = pools{create: t.newPool, byNode: map[string]*http.Transport{}}
	t.connectTimeout = lesser(connectTimeoutMax, config.Timeout/4)
	if config.TLSConfig != nil {
		t.tls = config.TLSConfig.Clone()
	}
	// A configuration that is shared with net/http may offer HTTP/2.
	t.tls.NextProtos = nil
	t.tls.MinVersion = greater(t.tls.MinVersion, tls.VersionTLS12)
	if some(config.URLs, usesTLS) {
		return t, roots.readFirst()
	}
	return t, nil
}

func (t *httpTransport) newPool(avoided net.IPAddr) *http.Transport {
	d := dialer{timeout: t.connectTimeout, resolver: t.resolver, avoided: avoided}
	return &http.Transport{
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return d.dial(ctx, address, nil)
		},
		DialTLSContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			config := t.tls.Clone()
			if config.RootCAs == nil {
				// A learned member may be the first node with TLS. The call's error must not match ErrInvalid.
				if err := t.roots.readFirst(); err != nil {
					return nil, errors.New(err.Error())
				}
				t.roots.startRead().awaitAtMost(ctx, dialTargetOf(ctx).refreshWait)
				config.RootCAs = t.roots.current()
			}
			return d.dial(ctx, address, config)
		},
		DisableCompression:  true,
		IdleConnTimeout:     idleTimeout,
		MaxIdleConnsPerHost: firstAttemptsMax,
	}
}

// poolFor returns the pool that has the connection for a request.
func (t *httpTransport) poolFor(node string, r request) *http.Transport {
	if r.address != nil {
		single := t.newPool(net.IPAddr{})
		single.DisableKeepAlives = true
		return single
	}
	return t.pools.get(node)
}

func (t *httpTransport) disconnect() { t.pools.keepOnly(nil) }

func (t *httpTransport) leave(node string, address net.IPAddr) { t.pools.replace(node, address) }

func (t *httpTransport) track(nodes []string) {
	var hosts []string
	for _, node := range nodes {
		if host := hostOf(node); net.ParseIP(host) == nil {
			hosts = union(hosts, []string{host})
		}
	}
	t.resolver.track(hosts)
	t.pools.keepOnly(nodes)
}

func (t *httpTransport) send(ctx context.Context, node string, r request, secret string) (response, *failure) {
	target := &dialTarget{ctx: ctx, address: r.address, ageMax: lastAddressAgeMax(r.cluster), refreshWait: refreshWait(timeLeft(ctx))}
	ctx = context.WithValue(ctx, dialTargetKey{}, target)
	received, used, err := deliverRequest(ctx, t.poolFor(node, r), node, r, secret)
	if used == nil {
		return response{}, dialFailure(node, target, err)
	}
	if err != nil {
		// A canceled attempt is no evidence against its address.
		if used.lookupErr() != nil && ctx.Err() != context.Canceled {
			t.leave(node, used.address)
		}
		return response{}, networkFailure(maybeApplied, "%s sent no complete response (%v)", node, err, hintFor(err))
	}
	received.address = used.address
	received.lookupErr = used.lookupErr()
	return received, nil
}

// deliverRequest is roundTrip, but skips outdated connections. It returns the connection that may have
// carried the request, or nil if the request was not sent.
func deliverRequest(ctx context.Context, pool *http.Transport, node string, r request, secret string) (response, *connection, error) {
	var state struct {
		used       atomic.Pointer[connection]
		hasSkipped atomic.Bool
	}
	// net/http cannot close a single idle connection, but calls this hook before it writes.
	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		if conn := info.Conn.(*connection); conn.isOutdated() {
			conn.Close()
			state.hasSkipped.Store(true)
		} else {
			state.used.Store(conn)
			if r.onConnection != nil {
				r.onConnection(conn)
			}
		}
	}}
	ctx = httptrace.WithClientTrace(ctx, trace)
	for {
		received, err := roundTrip(ctx, pool, node, r, secret)
		used := state.used.Load()
		if used != nil || !state.hasSkipped.Swap(false) {
			return received, used, err
		}
	}
}

// refreshWait returns a quarter of the hedge delay of a call that has this much time.
func refreshWait(left time.Duration) time.Duration { return lesser(hedgeDelayMax, left/3) / 4 }

// dialFailure describes an attempt that got no connection.
func dialFailure(node string, target *dialTarget, err error) *failure {
	format := "cannot connect to %s (%v)"
	hint := hintFor(err)
	found := target.resolved.Load()
	switch {
	case errors.Is(err, context.Canceled):
	case found != nil && found.lookupErr != nil:
		err = lastAddressError{lookup: found.lookupErr, connect: err}
		hint = lookupHint
	case found == nil && target.isResolving.Load() && hint == timeoutHint:
		format = "the DNS lookup for %s timed out (%v)"
		hint = lookupHint
	}
	return networkFailure(notApplied, format, node, err, hint)
}

func networkFailure(kind failureKind, format, node string, err error, hint string) *failure {
	return &failure{kind: kind, message: fmt.Sprintf(format, node, err), hint: hint, cause: err}
}

func roundTrip(ctx context.Context, pool *http.Transport, node string, r request, secret string) (response, error) {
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
	if r.cluster != "" && !r.isUnnamed {
		outgoing.Header.Set("Highwater-Cluster", r.cluster)
	}
	if r.isOptional {
		outgoing.Header.Set("Highwater-Optional", "true")
	}
	// With either value, the node cancels the request if its connection closes.
	outgoing.Header.Set("Highwater-Hedged", strconv.FormatBool(r.isHedged))
	if secret != "" {
		outgoing.Header.Set("Authorization", "Bearer "+secret)
	}
	incoming, err := pool.RoundTrip(outgoing)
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
