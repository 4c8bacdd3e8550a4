package highwater

import (
	"context"
	"encoding/json"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// overtaken serves the first attempt only after the retry loop has received a hedge's error response.
func overtaken(t *testing.T, rules call, first, hedges func(exchange) (response, *failure)) *Error {
	received := make(chan struct{})
	var once sync.Once
	rules.onProblem = func(*failure) { once.Do(func() { close(received) }) }
	var hasFirst atomic.Bool
	client, _ := scripted(t, Config{}, func(e exchange) (response, *failure) {
		if e.isHedged || hasFirst.Swap(true) {
			return hedges(e)
		}
		<-received
		return first(e)
	})
	client.caller.sender.rejectionGrace = patience
	ctx, cancel := context.WithTimeout(background, patience)
	defer cancel()
	_, err := client.lease(ctx, "photos", 1, rules)
	return err
}

func TestHedgesStartAtDoublingIntervals(t *testing.T) {
	ctx, cancel := context.WithTimeout(background, patience)
	defer cancel()
	for timeout, want := range map[time.Duration][]int64{
		defaultTimeout:         {800, 1600, 3200, 6400},
		300 * time.Millisecond: {100, 200, 400, 800},
	} {
		a := sender{hedgeDelayMax: hedgeDelayMax}.newAttempts(ctx, request{}, timeout)
		defer a.cancel()
		began := time.Now()
		a.inFlight = []*attempt{{started: began}}
		var starts []int64
		for range want {
			a.inFlight = append(a.inFlight, &attempt{started: a.hedgeAt("")})
			starts = append(starts, a.newest().started.Sub(began).Milliseconds())
		}
		equal(t, starts, want)

		a.remove(a.newest())
		equal(t, a.hedgeAt("").Sub(began).Milliseconds(), want[3])
	}
}

func TestWinnerClosesTheConnectionOfTheOtherAttempt(t *testing.T) {
	var hasFirst atomic.Bool
	closed := make(chan struct{})
	node := scriptedNode(t, func(w http.ResponseWriter, r *http.Request) {
		// The server notices a closed connection only after it has read the body.
		succeed(json.NewDecoder(r.Body).Decode(new(any)))
		if hasFirst.Swap(true) {
			writeGrant(w, 1, 1)
			return
		}
		<-r.Context().Done()
		close(closed)
	})
	client := open(t, New, Config{URLs: []string{node}, Timeout: timeoutMax})
	client.caller.sender.hedgeDelayMax = time.Millisecond

	must(client.Lease(background, "photos", 1))

	select {
	case <-closed:
	case <-time.After(patience):
		t.Fatal("the first attempt is still connected")
	}
}

func TestNoAttemptOutlivesACanceledCall(t *testing.T) {
	client, network := scripted(t, Config{}, exchange.hang)
	ctx, cancel := context.WithCancel(background)
	lease := start(func() (Grant, error) { return client.Lease(ctx, "photos", 1) })
	waitUntil(t, func() bool { return network.inFlight.Load() > 1 })

	cancel()

	fails(t, errorOf(lease()), ErrUnknownOutcome)
	equal(t, network.inFlight.Load(), 0)
}

func TestCloseLetsALeaseInFlightFinish(t *testing.T) {
	closed := make(chan struct{})
	client, network := scripted(t, Config{}, func(e exchange) (response, *failure) {
		select {
		case <-closed:
			return e.grant(1)
		case <-e.ctx.Done():
			return e.hang()
		}
	})
	lease := start(func() (Grant, error) { return client.Lease(background, "photos", 1) })
	waitUntil(t, func() bool { return network.inFlight.Load() > 0 })

	client.Close()
	close(closed)

	must(lease())
}

func TestFrozenNodeBlocksNoQueuedCall(t *testing.T) {
	const calls = 3 * firstAttemptsMax
	var keys sync.Map
	var admitted atomic.Int32
	allAdmitted := make(chan struct{})
	client, _ := scripted(t, Config{URLs: []string{"a", "b"}}, func(e exchange) (response, *failure) {
		if e.node == "a" {
			return e.hang()
		}
		// No call ends until all have passed the limit on first attempts.
		if _, isRetry := keys.LoadOrStore(e.key, true); !isRetry && admitted.Add(1) == calls {
			close(allAdmitted)
		}
		select {
		case <-allAdmitted:
			return e.grant(int(e.number))
		case <-e.ctx.Done():
			return e.hang()
		}
	})
	var leases []func() (Grant, error)
	for len(leases) < calls {
		leases = append(leases, start(func() (Grant, error) { return client.Lease(background, "photos", 1) }))
	}
	for _, lease := range leases {
		must(lease())
	}
	equal(t, client.caller.topology.nodes.known()[0], "http://b")
}

func TestRejectedWriteWaitsForItsOtherAttempts(t *testing.T) {
	reject := func(exchange) (response, *failure) { return replyProblem("retired", false, "") }
	grant := func(e exchange) (response, *failure) { return e.grant(1) }
	lose := func(exchange) (response, *failure) { return reply(http.StatusBadGateway, "") }

	equal(t, overtaken(t, call{}, grant, reject), nil)
	fails(t, overtaken(t, call{}, reject, reject), ErrRefused)
	equal(t, fails(t, overtaken(t, call{}, lose, reject), ErrUnknownOutcome).Code, "retired")
}

func TestRateQuotaDoesNotEndACallWithAnAttemptInFlight(t *testing.T) {
	quota := func(exchange) (response, *failure) { return replyProblem("quota", true, "") }
	grant := func(e exchange) (response, *failure) { return e.grant(1) }

	equal(t, overtaken(t, call{yieldsTo: func(*problem, int) bool { return true }}, grant, quota), nil)
}

func TestRefillThatShrankPastAHungAttemptHasAnUnknownOutcome(t *testing.T) {
	client, _ := scripted(t, Config{}, func(e exchange) (response, *failure) {
		if e.count() == 1 {
			return replyProblem("retired", false, "")
		}
		if !e.isHedged {
			return e.hang()
		}
		return replyProblem("quota", false, `,"lease_max":1`)
	})
	err := errorOf(must(client.Sequence("photos")).Next(background))
	equal(t, fails(t, err, ErrUnknownOutcome).Code, "retired")
}

func TestRefillWithoutAKeyShrinksImmediatelyIfItExceedsALimit(t *testing.T) {
	client, _ := scripted(t, Config{}, func(e exchange) (response, *failure) {
		if e.count() == 1 {
			return e.grant(2)
		}
		if !e.isHedged {
			return e.hang()
		}
		equal(t, e.key, "")
		return replyProblem("quota", false, `,"lease_max":1`)
	})
	client.caller.sender.rejectionGrace = time.Hour
	cached := Grant{Sequence: "photos", First: 1, Last: 1, Cluster: "a", Epoch: 1, cached: true}
	succeed(public(client.fence.accept(cached, mark{})))

	equal(t, must(must(client.Sequence("photos")).Next(background)), 2)
}

func TestCreationWithAnAttemptInFlightDropsTheBuffer(t *testing.T) {
	client, _ := scripted(t, Config{}, func(e exchange) (response, *failure) {
		if e.method == http.MethodPost {
			return e.grant(1)
		}
		if !e.isHedged {
			return e.hang()
		}
		return reply(http.StatusOK, "{}")
	})
	photos := must(client.Sequence("photos"))
	must(photos.Next(background))

	succeed(client.CreateSequence(background, "photos"))

	photos.lock()
	defer photos.unlock()
	equal(t, photos.buffer.size, 0)
}

func TestTimeoutKeepsTheLastErrorResponse(t *testing.T) {
	// On a busy machine, a call may time out before its second attempt.
	waitUntil(t, func() bool {
		client, network := scripted(t, Config{Timeout: 2 * timeoutMin}, func(e exchange) (response, *failure) {
			if e.number == 1 {
				return replyProblem("overloaded", true, "")
			}
			return e.hang()
		})
		err := errorOf(client.Lease(background, "photos", 1))
		if network.requests.Load() < 2 {
			return false
		}
		equal(t, fails(t, err, ErrUnknownOutcome, context.DeadlineExceeded).Code, "overloaded")
		return true
	})
}

func TestWaitingCallerReceivesOnlyACurrentCause(t *testing.T) {
	client, network := scripted(t, Config{RangeMax: 10}, func(e exchange) (response, *failure) {
		switch e.number {
		case 1:
			return replyProblem("quota", false, `,"lease_max":5`)
		case 2:
			return e.grant(1)
		}
		return e.hang()
	})
	client.caller.sender.hedgeDelayMax = patience
	photos := must(client.Sequence("photos"))
	ctx, cancel := context.WithCancel(background)
	early := startBatch(ctx, photos, 10)
	waitUntil(t, func() bool { return network.requests.Load() == 3 })

	equal(t, fails(t, errorOf(photos.NextBatch(canceled(), 10)), ErrUnavailable).Code, "")
	cancel()
	equal(t, fails(t, errorOf(early()), ErrUnavailable).Code, "quota")
}

func TestLaterCallerReceivesACauseThatNoRefillResolved(t *testing.T) {
	client, network := scripted(t, Config{}, func(e exchange) (response, *failure) {
		if e.number == 1 {
			return replyProblem("overloaded", true, "")
		}
		return e.hang()
	})
	client.caller.sender.hedgeDelayMax = patience
	photos := must(client.Sequence("photos"))
	fails(t, errorOf(photos.Next(canceled())), ErrUnavailable)
	waitUntil(t, func() bool { return network.requests.Load() == 2 })

	equal(t, fails(t, errorOf(photos.Next(canceled())), ErrUnavailable).Code, "overloaded")
}
