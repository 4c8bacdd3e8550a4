package highwater

import (
	"context"
	"encoding/json"
	"net/http"
	"sync/atomic"
	"time"
)

const (
	// How long to wait for the other nodes after the first response, and after a majority agrees.
	slowNodeWaitMax      = 3 * time.Second
	slowNodeWaitMajority = 250 * time.Millisecond
)

// clusterRequest is valid for any token. A node reports its own cluster even if its peers do not
// respond in time.
var clusterRequest = request{method: http.MethodGet, path: "/v1/cluster", nodeTimeout: 50 * time.Millisecond}

type clusterView struct {
	identity
	Node    number `json:"node"`
	Members []struct {
		ID  number `json:"id"`
		API string `json:"api"`
	} `json:"members"`
	RestoreWait *string `json:"restore_wait"`
}

type nodeState int

const (
	// nodeSlow is running, but has not reported its cluster yet.
	nodeSlow nodeState = iota
	nodeDown
	nodeMember
	// nodeAnonymous does not serve the route, like a proxy that forwards only leases.
	nodeAnonymous
	// nodeWaiting was restored and grants nothing yet, so an unpinned client ignores its cluster.
	nodeWaiting
	nodeUnauthenticated
)

// report is the latest result from one node.
type report struct {
	clusterView
	url     string
	state   nodeState
	failure *failure
}

func (r report) isPending() bool { return r.state == nodeSlow || r.state == nodeDown }

func inState(state nodeState) func(report) bool {
	return func(r report) bool { return r.state == state }
}

// newReport interprets the result of a clusterRequest.
func newReport(node string, received response, failed *failure, pinned string) report {
	r := report{url: node, state: nodeAnonymous, failure: failed}
	switch {
	case failed == nil:
		if json.Unmarshal(received.body, &r.clusterView) == nil && r.identity.isValid() {
			r.state = nodeMember
		}
		if r.RestoreWait != nil && pinned == "" {
			r.state = nodeWaiting
		}
	case failed.kind == rejected:
		if failed.code() == "unauthenticated" {
			r.state = nodeUnauthenticated
		}
	case failed.problem != nil, failed.status == http.StatusRequestTimeout, failed.status == http.StatusTooManyRequests:
		r.state = nodeSlow
	case failed.status < 200 || failed.status >= 500:
		r.state = nodeDown
	}
	return r
}

// survey queries all nodes concurrently for their cluster. Once a node that the client may use has
// responded, it waits a little for slow nodes. It fails if the context ends without such a node.
// It keeps the most informative failure so far in last.
func (s sender) survey(ctx context.Context, nodes []string, pinned string, last *atomic.Pointer[failure]) ([]report, bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	updates := make(chan report)
	var reports []report
	for _, node := range nodes {
		reports = append(reports, report{url: node, state: nodeSlow})
		go s.probeUntilSettled(ctx, node, pinned, updates)
	}
	isUsable := func(r report) bool {
		return !r.isPending() && (r.state != nodeMember || pinned == "" || r.Cluster == pinned)
	}
	// Most of the time must remain for the call itself.
	wait := lesser(slowNodeWaitMax, timeLeft(ctx)/3)
	for {
		select {
		case update := <-updates:
			for index := range reports {
				if reports[index].url == update.url {
					reports[index] = update
				}
			}
			if update.isPending() {
				last.Store(moreInformative(last.Load(), update.failure))
			}
		case <-ctx.Done():
			return reports, some(reports, isUsable)
		}
		hasResponse := some(reports, isUsable)
		if !some(reports, report.isPending) || hasResponse && !some(reports, inState(nodeSlow)) {
			return reports, true
		}
		if hasResponse {
			if hasMajority(reports) {
				wait = lesser(wait, slowNodeWaitMajority)
			}
			defer time.AfterFunc(wait, cancel).Stop()
		}
	}
}

// probeUntilSettled reports the result of each probe. A slow probe is hedged, because a proxy may
// have sent it to a frozen node.
func (s sender) probeUntilSettled(ctx context.Context, node, pinned string, updates chan<- report) {
	unnamed := clusterRequest
	unnamed.isUnnamed = true
	probes := s.newAttempts(ctx, unnamed, timeLeft(ctx))
	defer probes.stop()
	probes.start(node, nil)
	var notBefore time.Time
	for failures := 0; ; failures++ {
		ended := nextProbe(probes, node, notBefore)
		// A probe that the deadline cuts short does not show that the node is down.
		if ended == nil || ctx.Err() != nil || timeLeft(ctx) <= 0 {
			return
		}
		r := newReport(node, ended.received, ended.failed, pinned)
		if !deliver(ctx, updates, r) || !r.isPending() {
			return
		}
		notBefore = time.Now().Add(r.failure.backoff(failures))
	}
}

// nextProbe starts probes as they become due, until one ends. It returns nil if there is nothing
// left to wait for.
func nextProbe(probes *attempts, node string, notBefore time.Time) *attempt {
	for {
		start := later(probes.hedgeAt(node), notBefore)
		if !probes.mayStartAt(start) {
			return probes.next()
		}
		if ended := probes.nextBefore(start); ended != nil {
			return ended
		}
		if probes.mayStartAt(start) {
			probes.start(node, nil)
		}
	}
}

func hasMajority(reports []report) bool {
	members := map[string]int{}
	for _, r := range filter(reports, inState(nodeMember)) {
		if members[r.Cluster]++; 2*members[r.Cluster] > len(reports) {
			return true
		}
	}
	return false
}
