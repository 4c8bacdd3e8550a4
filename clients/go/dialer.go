package highwater

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"
)

// dialTarget describes the attempt that needs a connection.
type dialTarget struct {
	// ctx is the attempt's context. From Go 1.23 on, the context of a dial has only its values.
	ctx context.Context
	// address is the only address to connect to, or nil.
	address *net.IPAddr
	// ageMax is the age up to which the attempt may use last addresses.
	ageMax time.Duration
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
type connector func(ctx context.Context, found resolution) (net.Conn, error)

// dialer opens connections. A net.Dialer alone would depend on a lookup for each of them, and would
// spend at least 2 s on an address that drops packets.
type dialer struct {
	// timeout limits connecting and the TLS handshake, but not the lookup.
	timeout  time.Duration
	resolver *resolver
	// avoided is an address to try last, or the zero value.
	avoided net.IPAddr
}

// dial connects to a host and port, with TLS unless config is nil. It may modify config.
func (d dialer) dial(ctx context.Context, address string, config *tls.Config) (net.Conn, error) {
	host, port, _ := net.SplitHostPort(address) // net/http always passes both.
	connect := d.connector(host, port, config)
	target := dialTargetOf(ctx)
	if target.address != nil {
		return connect(ctx, resolution{addresses: []net.IPAddr{*target.address}})
	}
	target.isResolving.Store(true)
	found, err := d.resolver.resolve(target.ctx, host, target.refreshWait, target.ageMax)
	if err != nil {
		return nil, err
	}
	target.resolved.Store(&found)
	if found.lookupErr == nil {
		return connect(ctx, found)
	}
	return connectToLastAddresses(ctx, target, found, connect)
}

// connectToLastAddresses switches to the addresses of an answer that arrives meanwhile, because the
// last addresses may drop packets.
func connectToLastAddresses(ctx context.Context, target *dialTarget, last resolution, connect connector) (net.Conn, error) {
	lastCtx, cancel := context.WithCancel(ctx)
	answers := make(chan *lookup, 1)
	go func() {
		answers <- last.awaitOtherAddresses(lastCtx)
		cancel()
	}()
	conn, err := connect(lastCtx, last)
	cancel()
	answer := <-answers
	if err == nil || answer == nil {
		return conn, err
	}
	fresh := resolution{addresses: answer.addresses}
	target.resolved.Store(&fresh)
	return connect(ctx, fresh)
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
	return func(ctx context.Context, found resolution) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, d.timeout)
		defer cancel()
		return race(ctx, startAfter(found.addresses, d.avoided), func(ip net.IPAddr) (net.Conn, error) {
			conn, err := dial(ctx, "tcp", net.JoinHostPort(ip.String(), port))
			if err != nil {
				return nil, err
			}
			return &connection{Conn: conn, address: ip, source: found}, nil
		})
	}
}

// startAfter rotates the addresses so that the avoided one comes last, if it is among them.
func startAfter(addresses []net.IPAddr, avoided net.IPAddr) []net.IPAddr {
	for index, address := range addresses {
		if isSameAddress(address, avoided) {
			return append(append([]net.IPAddr(nil), addresses[index+1:]...), addresses[:index+1]...)
		}
	}
	return addresses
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
