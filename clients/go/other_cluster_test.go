package highwater

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

const (
	otherClusterBody = `{"code":"other_cluster","outcome":"not_applied","retryable":false}`
	otherGrantBody   = `{"sequence":"photos","first":1,"last":1,"count":1,"increment":1,"cluster":"b","epoch":2}`
	healthyBody      = `{"cluster":"a","epoch":1,"members":[{"id":1,"role":"leader","reachable":true}]}`
)

var leaseRequest = request{method: http.MethodPost, path: "/v1/sequences/photos/leases", sequence: "photos"}

func problemBody(code string, retryable bool) string {
	return fmt.Sprintf(`{"code":%q,"outcome":"not_applied","retryable":%t}`, code, retryable)
}

func TestClusterStillRunsOnlyWithAQuorumOrBehindAProxyThatHasNotFailed(t *testing.T) {
	const up, down = `{"id":1,"role":"leader","reachable":true}`, `{"id":2,"role":"follower","reachable":false}`
	const unknown, learner = `{"id":3,"role":"follower"}`, `{"id":4,"role":"learner","reachable":true}`
	status := func(late string, members ...string) string {
		return fmt.Sprintf(`{"cluster":"a","epoch":1,"leader":1,"members":[%s],"late_members":[%s]}`, strings.Join(members, ","), late)
	}
	for _, test := range []struct {
		status                 int
		body                   string
		runs, runsAfterFailure bool
	}{
		{200, healthyBody, true, true},
		{200, status("", up, down, unknown), false, false},
		{200, status("2", up, down, unknown), true, true},
		{200, status("", up, down), false, false},
		{200, status("4", up, down, learner), false, false},
		{200, strings.Replace(healthyBody, `"a"`, `"b"`, 1), false, false},
		{200, "{}", false, false},
		{200, "Welcome", false, false},
		{429, problemBody("quota", true), true, true},
		{503, problemBody("overloaded", true), true, true},
		{503, problemBody("starting", true), false, false},
		{409, otherClusterBody, false, false},
		{401, problemBody("unauthenticated", false), true, false},
		{404, problemBody("unknown_path", false), true, false},
		{302, "Found", true, false},
		{404, "Not Found", true, false},
		{502, "Bad Gateway", false, false},
	} {
		received := response{status: test.status, body: []byte(test.body)}
		if stillRuns(received, "a", false) != test.runs || stillRuns(received, "a", true) != test.runsAfterFailure {
			t.Errorf("wrong result for %v", test)
		}
	}
}

func TestRefusalIsTheErrorOtherClusterOrAGrantOrStatusOfAnotherCluster(t *testing.T) {
	read := request{method: http.MethodGet, path: sequencePath("photos"), sequence: "photos"}
	for _, test := range []struct {
		request   request
		status    int
		body      string
		isRefusal bool
	}{
		{leaseRequest, 409, otherClusterBody, true},
		{leaseRequest, 201, otherGrantBody, true},
		{leaseRequest, 201, strings.Replace(otherGrantBody, `"b"`, `"a"`, 1), false},
		{leaseRequest, 200, `{"cluster":"b"}`, false},
		{clusterRequest, 200, `{"cluster":"b","epoch":2}`, true},
		{read, 200, `{"cluster":"b","epoch":2}`, false},
		{leaseRequest, 409, problemBody("cluster_mismatch", false), false},
		{leaseRequest, 401, problemBody("unauthenticated", false), false},
		{leaseRequest, 404, problemBody("unknown_sequence", false), false},
	} {
		test.request.cluster = "a"
		refuses := func(lookupErr error) bool {
			received := response{status: test.status, body: []byte(test.body), lookupErr: lookupErr}
			var failed *failure
			received.cluster, failed = classify("", received)
			return isRefusal(test.request, received, failed)
		}
		if refuses(nil) != test.isRefusal || refuses(errNoSuchHost) != test.isRefusal {
			t.Errorf("wrong result for %s to %q", test.body, test.request.path)
		}
	}
}

// addressedTransport passes each request to a function.
type addressedTransport struct {
	// FakeCluster supplies the methods other than send.
	FakeCluster
	serve func(ctx context.Context, node string, r request) (response, *failure)
	// avoided has the address that the client has left most recently.
	avoided atomic.Pointer[net.IPAddr]
}

func (a *addressedTransport) leave(_ string, address net.IPAddr) { a.avoided.Store(&address) }

func (a *addressedTransport) send(ctx context.Context, node string, r request, _ string) (response, *failure) {
	return a.serve(ctx, node, r)
}

// senderOfClusterA returns a sender that lists http://ids.test and has learned http://member.test. Each
// name has the addresses "old" and "new".
func senderOfClusterA(t *testing.T, pinned string, serve func(context.Context, string, request) (response, *failure)) sender {
	client, _ := scripted(t, Config{URLs: []string{"ids.test"}}, nil)
	s := client.caller.sender
	s.transport = &addressedTransport{serve: serve}
	s.fence.current = identity{"a", 1}
	s.fence.pinned = pinned
	s.nodes.learn([]string{"http://member.test"})
	s.resolver.lookupHost = func(context.Context, string) ([]net.IPAddr, error) {
		return []net.IPAddr{{Zone: "old"}, {Zone: "new"}}, nil
	}
	return s
}

// searchAfterRefusal searches for cluster "a" after a refusal by the address "new" of the node.
func searchAfterRefusal(ctx context.Context, s sender, node string) (net.IPAddr, bool) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return s.searchOwnCluster(ctx, node, net.IPAddr{Zone: "new"}, request{cluster: "a", callTimeout: time.Hour}, nil)
}

func TestLearnedMembersCountOnlyWithAPinOrIfOneOfThemRefused(t *testing.T) {
	for _, test := range []struct {
		pinned, refusing string
		mayLeave         bool
	}{{"", "http://ids.test", true}, {"a", "http://ids.test", false}, {"", "http://member.test", false}} {
		s := senderOfClusterA(t, test.pinned, func(_ context.Context, node string, r request) (response, *failure) {
			if node == "http://member.test" && r.address.Zone == "old" {
				return reply(http.StatusOK, healthyBody)
			}
			return reply(http.StatusConflict, otherClusterBody)
		})
		_, mayLeave := searchAfterRefusal(background, s, test.refusing)
		equal(t, mayLeave, test.mayLeave)
	}
}

func TestClientLeavesOnlyForAnAddressThatRespondsAndPrefersTheRefusingOne(t *testing.T) {
	for responding, want := range map[string]string{"old new": "new", "old": "old", "": ""} {
		s := senderOfClusterA(t, "", func(_ context.Context, _ string, r request) (response, *failure) {
			if !strings.Contains(responding, r.address.Zone) {
				return response{}, &failure{kind: notApplied}
			}
			return reply(http.StatusBadGateway, "")
		})
		address, mayLeave := searchAfterRefusal(background, s, "http://ids.test")
		equal(t, address.Zone, want)
		equal(t, mayLeave, want != "")
	}
}

func TestQuotaAtAnyAddressKeepsTheClient(t *testing.T) {
	for _, limited := range []string{"new", "old"} {
		limited := limited
		s := senderOfClusterA(t, "", func(_ context.Context, _ string, r request) (response, *failure) {
			if r.address.Zone == limited {
				return replyProblem("quota", true, "")
			}
			return reply(http.StatusConflict, otherClusterBody)
		})
		_, mayLeave := searchAfterRefusal(background, s, "http://ids.test")
		equal(t, mayLeave, false)
	}
}

func TestLateAttemptGivesTheNodesTheirFullTimeAndDoesNotLeaveAtItsDeadline(t *testing.T) {
	ctx, endAttempt := context.WithCancel(background)
	defer endAttempt()
	timeouts := make(chan time.Duration, 1)
	s := senderOfClusterA(t, "", func(ctx context.Context, _ string, r request) (response, *failure) {
		if r.address.Zone == "new" {
			return reply(http.StatusConflict, otherClusterBody)
		}
		timeouts <- nodeTimeout(r, timeLeft(ctx))
		endAttempt()
		return exchange{ctx: ctx}.hang()
	})

	_, mayLeave := searchAfterRefusal(ctx, s, "http://ids.test")

	equal(t, mayLeave, false)
	equal(t, receive(t, timeouts), time.Hour/4)
}

func TestProxyWithAnUnansweredAttemptCountsOnlyForHalfOfTheTimeout(t *testing.T) {
	const proxy = "http://member.test"
	for callTimeout, mayLeave := range map[time.Duration]bool{patience: false, 3 * patience: true} {
		s := senderOfClusterA(t, "", func(ctx context.Context, node string, r request) (response, *failure) {
			switch {
			case node == proxy && r.isLease():
				return exchange{ctx: ctx}.hang()
			case node == proxy:
				return reply(http.StatusNotFound, "")
			case r.isUnnamed:
				return reply(http.StatusCreated, otherGrantBody)
			}
			return reply(http.StatusConflict, otherClusterBody)
		})
		ctx, cancel := context.WithTimeout(background, patience)
		defer cancel()
		r := leaseRequest
		r.callTimeout = callTimeout
		a := s.newAttempts(ctx, r, patience)
		a.start(proxy, nil)

		// The client also asks the learned members, because the refusing URL is not listed.
		a.start("http://unlisted.test", nil)

		equal(t, a.next().failed == nil, mayLeave)
		a.stop()
	}
}

func TestHedgeLeavesTheAddressOfASilentAttemptOnlyIfItIsALastOne(t *testing.T) {
	for _, lookupErr := range []error{nil, errNoSuchHost} {
		sent := make(chan bool, 2)
		source := resolution{lookupErr: lookupErr}
		s := senderOfClusterA(t, "", func(ctx context.Context, _ string, r request) (response, *failure) {
			r.onConnection(&connection{address: serverAddress, source: source})
			sent <- true
			return exchange{ctx: ctx}.hang()
		})
		ctx, cancel := context.WithTimeout(background, patience)
		defer cancel()
		a := s.newAttempts(ctx, leaseRequest, patience)
		a.start("http://ids.test", nil)
		receive(t, sent)

		a.start("http://ids.test", nil)

		equal(t, s.transport.(*addressedTransport).avoided.Load() != nil, lookupErr != nil)
		a.stop()
	}
}

func TestSearchOfAClosedClientDoesNotLeaveTheCluster(t *testing.T) {
	s := senderOfClusterA(t, "", func(context.Context, string, request) (response, *failure) {
		return reply(http.StatusConflict, otherClusterBody)
	})
	s.lifetime = endedSilently{background}

	_, mayLeave := searchAfterRefusal(background, s, "http://ids.test")

	equal(t, mayLeave, false)
}

// endedSilently is a context that has ended, but lets the responses arrive first.
type endedSilently struct{ context.Context }

func (endedSilently) Err() error { return context.Canceled }
