package highwater

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"time"
)

const (
	// lookupTimeout fails a lookup that hangs, so that a later attempt starts a new one.
	lookupTimeout = 30 * time.Second
	// lookupAgeMax is how long the result of a lookup waits for an attempt before it is dropped.
	lookupAgeMax = 10 * time.Second
)

// lookup is a DNS lookup. Its result is set before done is closed.
type lookup struct {
	done      chan struct{}
	addresses []net.IPAddr
	err       error
	ended     time.Time
	removal   sync.Once
}

// dialer opens connections. A net.Dialer alone would cancel a lookup together with its attempt, and
// would spend at least 2 s on an address that drops packets.
type dialer struct {
	// timeout limits connecting and the TLS handshake, but not the lookup.
	timeout    time.Duration
	lookupHost func(ctx context.Context, host string) ([]net.IPAddr, error)
	// lookups has a *lookup per host, until an attempt uses its result.
	lookups sync.Map
}

// dial connects to a host and port, with TLS unless config is nil. It may modify config.
func (d *dialer) dial(ctx context.Context, address string, config *tls.Config) (net.Conn, error) {
	host, port, _ := net.SplitHostPort(address) // net/http always passes both.
	addresses, err := d.resolve(ctx, host)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	connect := new(net.Dialer).DialContext
	if config != nil {
		if config.ServerName == "" {
			config.ServerName = host
		}
		connect = (&tls.Dialer{Config: config}).DialContext
	}
	return race(ctx, addresses, func(ip net.IPAddr) (net.Conn, error) {
		return connect(ctx, "tcp", net.JoinHostPort(ip.String(), port))
	})
}

// resolve starts or joins the lookup of a host. If the context ends first, the lookup continues and
// serves the next attempt.
func (d *dialer) resolve(ctx context.Context, host string) ([]net.IPAddr, error) {
	entry, exists := d.lookups.LoadOrStore(host, &lookup{done: make(chan struct{})})
	l := entry.(*lookup)
	if !exists {
		go func() {
			detached, cancel := context.WithTimeout(context.Background(), lookupTimeout)
			defer cancel()
			l.addresses, l.err = d.lookupHost(detached, host)
			l.ended = time.Now()
			close(l.done)
		}()
	}
	select {
	case <-l.done:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	l.removal.Do(func() { d.lookups.Delete(host) })
	if time.Since(l.ended) > lookupAgeMax {
		return d.resolve(ctx, host)
	}
	return l.addresses, l.err
}

// pendingLookup returns a host whose lookup is in flight, if there is one.
func (d *dialer) pendingLookup() (host string, found bool) {
	d.lookups.Range(func(key, entry any) bool {
		select {
		case <-entry.(*lookup).done:
		default:
			host = key.(string)
			found = true
		}
		return !found
	})
	return host, found
}

// race returns the first connection that succeeds, or else the first error. It tries the next
// address when one fails or is slow, so that all start in the first half of the time. The caller
// must cancel the context afterwards, which closes the other connections.
func race(ctx context.Context, addresses []net.IPAddr, connect func(net.IPAddr) (net.Conn, error)) (net.Conn, error) {
	connections := make(chan net.Conn)
	failures := make(chan error, len(addresses))
	window := timeLeft(ctx) / 2
	var errs []error
	for index := 0; ; index++ {
		var next <-chan time.Time
		if index < len(addresses) {
			go func(ip net.IPAddr) {
				if conn, err := connect(ip); err != nil {
					failures <- err
				} else if !deliver(ctx, connections, conn) {
					conn.Close()
				}
			}(addresses[index])
			next = time.After(window / time.Duration(len(addresses)))
		}
		select {
		case conn := <-connections:
			return conn, nil
		case err := <-failures:
			if errs = append(errs, err); len(errs) == len(addresses) {
				return nil, errs[0]
			}
		case <-ctx.Done():
			return nil, append(errs, ctx.Err())[0]
		case <-next:
		}
	}
}
