package highwater

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net"
	"sync/atomic"
	"time"
)

// dialTarget describes the attempt that needs a connection.
type dialTarget struct {
	// ctx is the attempt's context. From Go 1.23 on, the context of a dial has only its values.
	ctx          context.Context
	node, secret string
	// cluster is the cluster that a last address must report, or "" if the client knows none.
	cluster string
	// refreshWait limits the wait for a lookup or a file if the client has an earlier result.
	refreshWait time.Duration

	// These show how far the dial got, because net/http drops its error if the attempt ends first.
	isResolving atomic.Bool
	resolved    atomic.Pointer[resolution]
}

// dialTargetKey is the key of the *dialTarget in a request's context.
type dialTargetKey struct{}

func dialTargetOf(ctx context.Context) *dialTarget { return ctx.Value(dialTargetKey{}).(*dialTarget) }

// lastAddressError is the failure of a connection that had no fresh answer. It wraps both causes.
type lastAddressError struct{ lookup, connect error }

func (e lastAddressError) Error() string {
	return fmt.Sprintf("the DNS lookup did not succeed: %v; at the last known address: %v", e.lookup, e.connect)
}

func (e lastAddressError) Unwrap() error        { return e.lookup }
func (e lastAddressError) Is(target error) bool { return errors.Is(e.connect, target) }
func (e lastAddressError) As(target any) bool   { return errors.As(e.connect, target) }

// connector connects to one of a node's addresses.
type connector func(ctx context.Context, addresses []net.IPAddr) (net.Conn, error)

// dialer opens connections. A net.Dialer alone would depend on a lookup for each of them, and would
// spend at least 2 s on an address that drops packets.
type dialer struct {
	// timeout limits connecting and the TLS handshake, but not the lookup.
	timeout  time.Duration
	resolver *resolver
	prober   *prober
}

// dial connects to a host and port, with TLS unless config is nil. It may modify config.
func (d dialer) dial(ctx context.Context, address string, config *tls.Config) (net.Conn, error) {
	host, port, _ := net.SplitHostPort(address) // net/http always passes both.
	connect := d.connector(host, port, config)
	if ip := net.ParseIP(host); ip != nil {
		return connect(ctx, []net.IPAddr{{IP: ip}})
	}
	addresses, err := d.addressesOf(host, dialTargetOf(ctx), connect)
	if err != nil {
		return nil, err
	}
	return connect(ctx, addresses)
}

// addressesOf returns the addresses of a host name that the target may use.
func (d dialer) addressesOf(host string, target *dialTarget, connect connector) ([]net.IPAddr, error) {
	canProbe := target.cluster != ""
	ageMax := unprobedAgeMax
	if canProbe {
		ageMax = math.MaxInt64
	}
	target.isResolving.Store(true)
	found, err := d.resolver.resolve(target.ctx, host, target.refreshWait, ageMax)
	if err != nil {
		return nil, err
	}
	target.resolved.Store(&found)
	if found.lookupErr == nil || !canProbe {
		return found.addresses, nil
	}
	started := time.Now()
	passed, err := d.prober.choose(target, found.addresses, connect)
	d.resolver.noteProbe(host, started, err)
	return []net.IPAddr{passed}, err
}

// connector returns a function that checks the certificate against the host, whatever the address.
func (d dialer) connector(host, port string, config *tls.Config) connector {
	dial := new(net.Dialer).DialContext
	if config != nil {
		if config.ServerName == "" {
			config.ServerName = host
		}
		dial = (&tls.Dialer{Config: config}).DialContext
	}
	return func(ctx context.Context, addresses []net.IPAddr) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, d.timeout)
		defer cancel()
		return race(ctx, addresses, func(ip net.IPAddr) (net.Conn, error) {
			return dial(ctx, "tcp", net.JoinHostPort(ip.String(), port))
		})
	}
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
