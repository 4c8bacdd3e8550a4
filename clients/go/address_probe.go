package highwater

// This file checks that a name's last addresses still lead to the client's cluster. A probe's
// response reaches neither the fence nor the cluster check.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"
)

// probeAgeMax is how long a probe that has passed serves other connections. A later connection
// sends its own. Test: `TestPassedProbeServesOtherConnectionsUntilItExpires`.
const probeAgeMax = time.Second

var probeRequest = request{method: http.MethodGet, path: clusterRequest.path, nodeTimeout: nodeTimeoutMin}

// errTokenRejected is the result of a probe that may pass with a newer token.
var errTokenRejected = errors.New("the node there rejected the token")

// otherClusterError is the result of a probe that has found another cluster.
type otherClusterError struct{ found, own string }

func (e otherClusterError) Error() string {
	return fmt.Sprintf("the node there is in cluster %s, not %s", e.found, e.own)
}

// isDispute reports whether a probe has found another cluster, or a node that rejects the token.
func isDispute(err error) bool {
	return err == errTokenRejected || errors.As(err, new(otherClusterError))
}

// probeKey has everything that a probe's result depends on, except for the token.
type probeKey struct{ node, cluster, addresses string }

// addressProbe is a probe of all last addresses of a node.
type addressProbe struct {
	task
	address net.IPAddr
	err     error
	ended   time.Time
}

func (p *addressProbe) hasPassed() bool {
	return p.isDone() && p.err == nil && time.Since(p.ended) <= probeAgeMax
}

// prober shares probes, so that a burst of connections sends only one.
type prober struct {
	mu     sync.Mutex
	shared map[probeKey]*addressProbe
}

func newProber() *prober { return &prober{shared: map[probeKey]*addressProbe{}} }

// choose returns an address that leads to the target's cluster.
func (p *prober) choose(target *dialTarget, addresses []net.IPAddr, connect connector) (net.IPAddr, error) {
	key := probeKey{target.node, target.cluster, fmt.Sprint(addresses)}
	own := &addressProbe{task: newTask()}
	defer close(own.done)
	// The wait is short, because a proxy may have sent the other probe to a frozen node.
	if other := p.join(key, own); other != nil && other.awaitAtMost(target.ctx, target.refreshWait) && other.hasPassed() {
		return other.address, nil
	}
	own.address, own.err = probeAll(target, addresses, connect)
	own.ended = time.Now()
	if own.err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.shared[key] = own
	}
	return own.address, own.err
}

// join returns a probe that is in flight or has passed. If there is none, it shares own and returns nil.
func (p *prober) join(key probeKey, own *addressProbe) *addressProbe {
	p.mu.Lock()
	defer p.mu.Unlock()
	for otherKey, other := range p.shared {
		if other.isDone() && !other.hasPassed() {
			delete(p.shared, otherKey)
		}
	}
	other := p.shared[key]
	if other == nil {
		p.shared[key] = own
	}
	return other
}

// probeAll probes the addresses concurrently, and returns the first that passes.
func probeAll(target *dialTarget, addresses []net.IPAddr, connect connector) (net.IPAddr, error) {
	ctx, cancel := context.WithCancel(target.ctx)
	defer cancel()
	passed := make(chan net.IPAddr, len(addresses))
	failures := make(chan error, len(addresses))
	for _, address := range addresses {
		go func(address net.IPAddr) {
			if err := probeOne(ctx, target, address, connect); err != nil {
				failures <- err
			} else {
				passed <- address
			}
		}(address)
	}
	var reported error
	for range addresses {
		select {
		case address := <-passed:
			return address, nil
		case err := <-failures:
			// A rejected token comes first, because the caller then reloads it.
			if reported == nil || isDispute(err) && reported != errTokenRejected {
				reported = err
			}
		}
	}
	return net.IPAddr{}, reported
}

// probeOne uses a connection of its own, which never enters the client's pool.
func probeOne(ctx context.Context, target *dialTarget, address net.IPAddr, connect connector) error {
	dial := func(context.Context, string, string) (net.Conn, error) { return connect(ctx, []net.IPAddr{address}) }
	single := &http.Transport{DialContext: dial, DialTLSContext: dial, DisableCompression: true, DisableKeepAlives: true}
	received, err := roundTrip(ctx, single, target.node, probeRequest, target.secret)
	if err != nil {
		return err
	}
	return checkProbe(received, target.cluster)
}

// checkProbe returns nil if the client may use the address that sent this response.
func checkProbe(received response, cluster string) error {
	failed := classify("", received)
	if failed == nil {
		return checkReportedCluster(received.body, cluster)
	}
	if failed.code() == "unauthenticated" {
		return errTokenRejected
	}
	// The error of a node does not show its cluster.
	if failed.problem != nil {
		return fmt.Errorf("the node there returned %s", failed.code())
	}
	// A proxy may forward only leases, and the fence still checks each grant.
	if failed.status/100 == 3 || failed.status/100 == 4 {
		return nil
	}
	return fmt.Errorf("the server there returned HTTP %d without a Highwater response body", failed.status)
}

func checkReportedCluster(body []byte, cluster string) error {
	var reported identity
	if json.Unmarshal(body, &reported) != nil || !reported.isValid() {
		return errors.New("the server there reported no cluster")
	}
	if reported.Cluster != cluster {
		return otherClusterError{reported.Cluster, cluster}
	}
	return nil
}
