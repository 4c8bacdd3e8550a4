package highwater

import (
	"context"
	"encoding/json"
	"net/http"
	"time"
)

const (
	// How long to wait for the other nodes after the first response, and after a majority agrees.
	slowNodeWaitMax      = 3 * time.Second
	slowNodeWaitMajority = 250 * time.Millisecond
	// probeBudget outlasts that wait, so that a slow node is not mistaken for a stopped one.
	probeBudget = slowNodeWaitMax + time.Second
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
}

type nodeState int

const (
	// nodeSlow is running, but has not reported its cluster yet.
	nodeSlow nodeState = iota
	nodeDown
	nodeMember
	// nodeAnonymous does not serve the route, like a proxy that forwards only leases.
	nodeAnonymous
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

func (s sender) probe(ctx context.Context, node string, budget time.Duration) report {
	received, failed := s.attempt(ctx, node, clusterRequest, budget)
	r := report{url: node, state: nodeAnonymous, failure: failed}
	switch {
	case failed == nil:
		if json.Unmarshal(received.body, &r.clusterView) == nil && r.identity.isValid() {
			r.state = nodeMember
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
func (s sender) survey(ctx context.Context, nodes []string, pinned string) ([]report, *Error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	updates := make(chan report)
	var reports []report
	for _, node := range nodes {
		reports = append(reports, report{url: node, state: nodeSlow})
		go s.probeUntilSettled(ctx, node, updates)
	}
	var last *failure
	isUsable := func(r report) bool {
		return !r.isPending() && (r.state != nodeMember || pinned == "" || r.Cluster == pinned)
	}
	// Most of the time must remain for the call itself.
	wait := lesser(slowNodeWaitMax, timeLeft(ctx)*2/5)
	for {
		select {
		case update := <-updates:
			for index := range reports {
				if reports[index].url == update.url {
					reports[index] = update
				}
			}
			if update.isPending() {
				last = moreInformative(last, update.failure)
			}
		case <-ctx.Done():
			if some(reports, isUsable) {
				return reports, nil
			} else if last != nil {
				return nil, last.toError(ErrUnavailable).expired(ctx)
			}
			return nil, timedOut(ctx, "a response")
		}
		hasResponse := some(reports, isUsable)
		if !some(reports, report.isPending) || hasResponse && !some(reports, inState(nodeSlow)) {
			return reports, nil
		}
		if hasResponse {
			if hasMajority(reports) {
				wait = lesser(wait, slowNodeWaitMajority)
			}
			defer time.AfterFunc(wait, cancel).Stop()
		}
	}
}

// probeUntilSettled reports the result of each probe. The next probe overlaps a slow one, which a
// proxy may have sent to a frozen node.
func (s sender) probeUntilSettled(ctx context.Context, node string, updates chan<- report) {
	shortest, results, next := shortestAttempt(timeLeft(ctx)), make(chan report), time.After(0)
	for attempts := 0; ctx.Err() == nil; {
		select {
		case <-next:
			go func() { deliver(ctx, results, s.probe(ctx, node, lesser(probeBudget, timeLeft(ctx)*9/10))) }()
			next = time.After(greater(attemptBudget(attempts, timeLeft(ctx), shortest), shortest))
			attempts++
		case r := <-results:
			if ctx.Err() != nil || !deliver(ctx, updates, r) || !r.isPending() {
				return
			}
			next = time.After(r.failure.backoff(attempts - 1))
		case <-ctx.Done():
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
