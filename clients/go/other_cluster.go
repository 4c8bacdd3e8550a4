package highwater

// This file decides what an attempt does if its address leads to another cluster. That may be a
// restored cluster, which the client must follow, or a staging clone, which repeats production's ids.
// A refusal reaches neither the fence nor the cluster check while the client's own cluster runs.
// "Other clusters" in docs/internals/clients.md explains the steps.

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"
)

const otherClusterHint = "check that this URL and its DNS records lead only to this client's cluster"

// sendNamed sends an attempt that names the client's cluster, if the client knows one. failedNodes
// has the nodes at which an attempt of the same call counts as failed.
func (s sender) sendNamed(ctx context.Context, node string, r request, failedNodes []string) (response, *failure) {
	refusedSince := s.resolver.takeRefusal(node)
	received, failed := s.send(ctx, node, r)
	if !isRefusal(r, received, failed) {
		return received, failed
	}
	s.transport.leave(node, received.address)
	if received.isFromLastAddress() {
		if err := s.resolver.confirm(ctx, node, refusedSince); err != nil {
			return response{}, unconfirmedRefusal(node, r.cluster, err)
		}
	}
	address, mayLeave := s.searchOwnCluster(ctx, node, received.address, r, failedNodes)
	if !mayLeave {
		message := fmt.Sprintf("%s belongs to another cluster, not to %s", node, r.cluster)
		return response{}, &failure{kind: notApplied, message: message, hint: otherClusterHint}
	}
	// An agent has already served the request, and a further one could spend a range.
	isKept := failed == nil && isSameAddress(address, received.address)
	if s.fence.pinned == "" && !isKept {
		r.isUnnamed = true
		r.address = &address
		return s.send(ctx, node, r)
	}
	if failed != nil {
		return response{}, pinnedRefusal(node, r.cluster)
	}
	// The fence decides about an agent's grant.
	return received, nil
}

// sendCheck sends a request of the cluster check. A last address that seems to lead to another cluster
// counts as unreachable until DNS has confirmed the name.
func (s sender) sendCheck(ctx context.Context, node string, r request) (response, *failure) {
	refusedSince := s.resolver.takeRefusal(node)
	isConfirmed := s.resolver.hasAnswerSince(node, refusedSince)
	received, failed := s.send(ctx, node, r)
	if isConfirmed || r.cluster == "" || !received.isFromLastAddress() {
		return received, failed
	}
	// The request names no cluster, so a node of another cluster may reject only the token. A new
	// token has made that rejection retryable.
	isTokenRejected := failed != nil && failed.kind == rejected && failed.code() == "unauthenticated"
	if !isTokenRejected && !isRefusal(r, received, failed) {
		return received, failed
	}
	s.transport.leave(node, received.address)
	s.resolver.noteRefusal(node, refusedSince)
	s.resolver.start(hostOf(node))
	return response{}, unconfirmedRefusal(node, r.cluster, received.lookupErr)
}

// isRefusal reports whether a response shows that the node is not in the cluster that the request named.
func isRefusal(r request, received response, failed *failure) bool {
	if r.cluster == "" {
		return false
	}
	// An agent ignores the name, so its grant decides.
	if failed == nil {
		return isFromOtherCluster(r, received)
	}
	return failed.code() == "other_cluster"
}

// isFromOtherCluster reports whether a success is a grant or a status of a cluster other than the client's.
func isFromOtherCluster(r request, received response) bool {
	if received.cluster == "" || received.cluster == r.cluster {
		return false
	}
	if r.isLease() {
		return isGrant(received.body)
	}
	var reported identity
	return r.path == clusterRequest.path && json.Unmarshal(received.body, &reported) == nil && reported.isValid()
}

// unconfirmedRefusal is the failure of an attempt whose address may be outdated.
func unconfirmedRefusal(node, cluster string, lookupErr error) *failure {
	const format = "the last known address of %s seems to belong to another cluster, not to %s, and the DNS lookup did not succeed: %v"
	return &failure{kind: notApplied, message: fmt.Sprintf(format, node, cluster, lookupErr), hint: lookupHint, cause: lookupErr}
}

// pinnedRefusal ends the call of a pinned client whose cluster no longer runs.
func pinnedRefusal(node, pinned string) *failure {
	const format = "%s must not be used: this client is pinned to cluster %s by %s, and the node is in another cluster"
	return &failure{kind: rejected, isFenced: true, message: fmt.Sprintf(format, node, pinned, pinSettings), hint: fencedHint}
}

// searchOwnCluster looks for the client's own cluster after a node has refused a request. If that
// cluster runs nowhere, it returns true and an address of the node that has responded.
func (s sender) searchOwnCluster(ctx context.Context, node string, refusing net.IPAddr, r request, failedNodes []string) (net.IPAddr, bool) {
	// Learned members would keep an unpinned client on the old cluster after a switch by DNS.
	nodes := s.nodes.configured
	if s.fence.pinned != "" || !contains(nodes, node) {
		nodes = union(s.nodes.known(), []string{node})
	}
	statuses, stop := s.requestStatuses(nodes, r.cluster, r.callTimeout)
	defer stop()
	var chosen net.IPAddr
	hasResponded := false
	for {
		select {
		case <-ctx.Done():
			return net.IPAddr{}, false
		case status, isOpen := <-statuses:
			if !isOpen {
				// Closing the client cuts the requests short, so their silence proves nothing.
				return chosen, hasResponded && s.lifetime.Err() == nil
			}
			hasFailed := status.node == node || contains(failedNodes, status.node)
			hasRefused := status.node == node && isSameAddress(status.address, refusing)
			if stillRuns(status.received, r.cluster, hasFailed) {
				return net.IPAddr{}, false
			}
			// Another address of the name may lead to a node of the old cluster that has no quorum.
			if hasRefused || status.node == node && !hasResponded {
				chosen = status.address
				hasResponded = true
			}
		}
	}
}

// addressStatus is the response of one of a node's addresses to a status request.
type addressStatus struct {
	node     string
	address  net.IPAddr
	received response
}

// requestStatuses requests the status from every address of these nodes concurrently, and closes the
// channel after the last request has ended. The caller must call the returned function, which ends them.
//
// The limits ignore the time that the call has left. A late retry would otherwise give the client's
// own nodes a few milliseconds, and mistake their silence for absence.
func (s sender) requestStatuses(nodes []string, cluster string, callTimeout time.Duration) (<-chan addressStatus, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(s.lifetime, callTimeout/2)
	statuses := make(chan addressStatus)
	var pending sync.WaitGroup
	queryAddress := func(node string, address net.IPAddr) {
		defer pending.Done()
		r := request{method: http.MethodGet, path: clusterRequest.path, cluster: cluster, address: &address}
		r.nodeTimeout = callTimeout / 4
		if received, failed := s.transport.send(ctx, node, r, s.token.current()); failed == nil {
			deliver(ctx, statuses, addressStatus{node, address, received})
		}
	}
	queryNode := func(node string) {
		defer pending.Done()
		found, _ := s.resolver.resolve(ctx, hostOf(node), refreshWait(callTimeout), anyAge) // A failure leaves no addresses.
		for _, address := range found.addresses {
			pending.Add(1)
			go queryAddress(node, address)
		}
	}
	for _, node := range nodes {
		pending.Add(1)
		go queryNode(node)
	}
	go func() {
		pending.Wait()
		close(statuses)
	}()
	return statuses, cancel
}

// stillRuns reports whether the response to a status request shows that the cluster may still grant
// at that address. hasFailed is whether an attempt of the call has failed at the address's URL.
func stillRuns(received response, cluster string, hasFailed bool) bool {
	_, failed := classify("", received)
	if failed == nil {
		return showsQuorum(received.body, cluster)
	}
	if failed.code() == "quota" || failed.code() == "overloaded" {
		return true
	}
	if failed.code() == "other_cluster" {
		return false
	}
	// A proxy or an agent may forward only leases.
	isRejectedByProxy := failed.problem == nil && failed.kind == notApplied
	return (isRejectedByProxy || failed.kind == rejected) && !hasFailed
}

// showsQuorum reports whether a status is this cluster's, and has a majority of the voters in contact.
// The field "leader" is no evidence, because a leader without a quorum still names itself.
func showsQuorum(body []byte, cluster string) bool {
	var status struct {
		Cluster string `json:"cluster"`
		Members []struct {
			ID        number `json:"id"`
			Role      string `json:"role"`
			Reachable bool   `json:"reachable"`
		} `json:"members"`
		LateMembers []number `json:"late_members"`
	}
	if json.Unmarshal(body, &status) != nil || status.Cluster != cluster {
		return false
	}
	var voters, inContact int
	for _, member := range status.Members {
		if member.Role == "learner" {
			continue
		}
		voters++
		if member.Reachable || some(status.LateMembers, func(id number) bool { return id == member.ID }) {
			inContact++
		}
	}
	return 2*inContact > voters
}
