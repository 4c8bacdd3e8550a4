package highwater

// This file checks the cluster at a last address. A node before 0.10.0 ignores the cluster that a
// request names, and only its grants and its status show its own. See "Other clusters" in
// docs/internals/clients.md.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
)

// errUnchecked is the reason that a change was not sent to a last address.
var errUnchecked = errors.New("its cluster has not been checked")

// passedAddresses has the addresses that have passed the check during one call. Retries skip the
// check, which could otherwise use all of a token's request quota.
type passedAddresses struct{ keys sync.Map }

func (p *passedAddresses) add(node string, address net.IPAddr) {
	p.keys.Store(node+" "+address.String(), true)
}

func (p *passedAddresses) has(node string, address net.IPAddr) bool {
	_, found := p.keys.Load(node + " " + address.String())
	return found
}

// sendWithAddressCheck checks a last address before a change, and after a read or a rejected lease.
func (s sender) sendWithAddressCheck(ctx context.Context, node string, r request) (response, *failure) {
	if r.cluster == "" || r.path == clusterRequest.path {
		return s.send(ctx, node, r)
	}
	if r.method != http.MethodGet && !r.isLease() {
		return s.sendChange(ctx, node, r)
	}
	received, failed := s.send(ctx, node, r)
	if !received.isFromLastAddress() || !hidesCluster(r, failed) || r.passed.has(node, received.address) {
		return received, failed
	}
	if _, checkFailure := s.checkAddress(ctx, node, r, &received.address); checkFailure != nil {
		s.transport.leave(node, received.address)
		return received, checkFailure
	}
	return received, failed
}

// sendChange sends the check and the change through the pool, because the token may allow only one
// connection.
func (s sender) sendChange(ctx context.Context, node string, r request) (response, *failure) {
	r.mayUse = func(conn *connection) bool { return conn.lookupErr() == nil || r.passed.has(node, conn.address) }
	received, failed := s.send(ctx, node, r)
	if failed == nil || !errors.Is(failed.cause, errUnchecked) {
		return received, failed
	}
	if status, checkFailure := s.checkAddress(ctx, node, r, nil); checkFailure != nil {
		return status, checkFailure
	}
	return s.send(ctx, node, r)
}

// hidesCluster reports whether a result would end the call, although it does not show the node's cluster.
func hidesCluster(r request, failed *failure) bool {
	if failed == nil {
		return !r.isLease()
	}
	return failed.kind == rejected && failed.code() != "other_cluster" && failed.code() != "unauthenticated"
}

// checkAddress requests the status from this address, or through the pool if it is nil. It returns the
// failure of r's attempt, or nil if the address passes. Any response passes unless it is evidence of
// another cluster, because a quota or a proxy may withhold the status.
func (s sender) checkAddress(ctx context.Context, node string, r request, address *net.IPAddr) (response, *failure) {
	query := clusterRequest
	query.cluster = r.cluster
	query.address = address
	query.onConnection = r.onConnection
	secret := s.token.current()
	status, failed := s.transport.send(ctx, node, query, secret)
	if failed != nil {
		const format = "the DNS lookup did not succeed, and a status request to the last known address failed: %s"
		return status, &failure{kind: notApplied, message: fmt.Sprintf(format, failed.message), hint: lookupHint, cause: failed.cause}
	}
	status.cluster, failed = classify(node, status)
	switch {
	case isFromOtherCluster(query, status):
		return status, &failure{kind: notApplied, problem: &problem{Code: "other_cluster"}}
	case failed != nil && failed.code() == "other_cluster":
		return status, failed
	case failed != nil && failed.code() == "unauthenticated":
		s.renewToken(ctx, secret, failed)
		return status, failed
	}
	r.passed.add(node, status.address)
	return status, nil
}
