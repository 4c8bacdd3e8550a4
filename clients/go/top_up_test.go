package highwater

import (
	"context"
	"log"
	"math"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	// callInterval is the simulated time between the calls of a worker.
	callInterval = 100 * time.Millisecond
	// hourTarget is the target of a worker with a reserve of 1 hour.
	hourTarget = 39_578
)

// worker takes ids from a fake cluster on a simulated clock.
type worker struct {
	t       *testing.T
	fake    *FakeCluster
	photos  *Sequence
	elapsed atomic.Int64
	lastID  uint64
	// reads and topUps count the requests for the reserve. refillErrors counts OnRefillError.
	reads, topUps, refillErrors atomic.Int32

	mu        sync.Mutex
	intercept func(exchange) (response, *failure)
	warnings  []string
}

func newWorker(t *testing.T, config Config, settings ...Setting) *worker {
	w := &worker{t: t}
	w.fake, _, _ = fakePhotos(t, Config{}, settings...)
	w.serveWith(w.forward)
	client, _ := scripted(t, config, func(e exchange) (response, *failure) {
		if e.isLocal {
			w.reads.Add(1)
		} else if isTopUp(e) {
			w.topUps.Add(1)
		}
		w.mu.Lock()
		serve := w.intercept
		w.mu.Unlock()
		return serve(e)
	})
	client.caller.sender.hedgeDelayMax = patience
	client.slots.pause = func(context.Context, time.Duration) {}
	client.onRefillError = func(string, error) { w.refillErrors.Add(1) }
	start := time.Now()
	client.now = func() time.Time { return start.Add(time.Duration(w.elapsed.Load())) }
	w.photos = must(client.Sequence("photos"))

	output := log.Writer()
	log.SetOutput(w)
	t.Cleanup(func() { log.SetOutput(output) })
	return w
}

// warmWorker returns a worker with a reserve of 1 hour, whose next calls end the first measurement.
func warmWorker(t *testing.T, settings ...Setting) *worker {
	w := newWorker(t, Config{Reserve: Outage(time.Hour)}, settings...)
	w.run(15 * time.Second)
	return w
}

// isTopUp recognizes a lease that is much larger than a worker's usual range.
func isTopUp(e exchange) bool { return e.method == http.MethodPost && e.count() > 1000 }

func isRead(e exchange) bool { return e.isLocal }

// unavailable returns an error whose Retry-After ends a refill immediately.
func unavailable(exchange) (response, *failure) {
	received, _ := replyProblem("no_leader", true, "")
	received.header = http.Header{"Retry-After": {"60"}}
	return received, nil
}

func denied(exchange) (response, *failure) { return replyProblem("denied", false, "") }

func requestLimit(exchange) (response, *failure) {
	return replyProblem("quota", true, `,"detail":"the token may send at most 20 requests per second"`)
}

func (w *worker) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, rest, ok := strings.Cut(string(line), "the reserve of photos is limited"); ok {
		w.warnings = append(w.warnings, rest)
	}
	return len(line), nil
}

// forward passes a request to the fake cluster, which gets the id of the scripted one.
func (w *worker) forward(e exchange) (response, *failure) {
	received, failed := w.fake.send(e.ctx, e.node, e.request, "")
	received.body = []byte(strings.ReplaceAll(string(received.body), FakeClusterID, "a"))
	return received, failed
}

func (w *worker) serveWith(serve func(exchange) (response, *failure)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.intercept = serve
}

// divert serves the matching requests with serve, and forwards the others.
func (w *worker) divert(matches func(exchange) bool, serve func(exchange) (response, *failure)) {
	w.serveWith(func(e exchange) (response, *failure) {
		if matches(e) {
			return serve(e)
		}
		return w.forward(e)
	})
}

// runUntilHeld takes ids until a matching request is in flight, and returns a function that ends it.
func (w *worker) runUntilHeld(matches func(exchange) bool, serve func(exchange) (response, *failure)) func() {
	var isHeld atomic.Bool
	released := make(chan struct{})
	ended := make(chan struct{})
	w.divert(func(e exchange) bool { return matches(e) && !isHeld.Swap(true) }, func(e exchange) (response, *failure) {
		defer close(ended)
		<-released
		return serve(e)
	})
	for calls := 0; !isHeld.Load(); calls++ {
		equal(w.t, calls < 1000, true)
		w.take(background)
		w.yieldUntil(func() bool { return isHeld.Load() || w.isIdle() })
	}
	return func() {
		close(released)
		receive(w.t, ended)
	}
}

func (w *worker) take(ctx context.Context) {
	w.elapsed.Add(int64(callInterval))
	id := must(w.photos.NextUint64(ctx))
	equal(w.t, id > w.lastID, true)
	w.lastID = id
}

// run takes ids for a simulated duration. Refills take no simulated time.
func (w *worker) run(duration time.Duration) {
	for ; duration > 0; duration -= callInterval {
		w.take(background)
		w.yieldUntil(w.isIdle)
	}
}

// runBatches takes a batch after each period, for a simulated duration.
func (w *worker) runBatches(period, duration time.Duration) {
	for ; duration > 0; duration -= period {
		w.elapsed.Add(int64(period))
		if _, err := w.photos.NextBatch(background, 500); err != nil {
			w.t.Fatalf("%v before the end: %v", duration, err)
		}
		w.yieldUntil(w.isIdle)
	}
}

// yieldUntil is like waitUntil, whose pauses would be too slow for thousands of refills.
func (w *worker) yieldUntil(condition func() bool) {
	for deadline := time.Now().Add(patience); !condition(); runtime.Gosched() {
		equal(w.t, time.Now().Before(deadline), true)
	}
}

func (w *worker) isIdle() bool {
	w.photos.lock()
	defer w.photos.unlock()
	return !w.photos.isRefilling && w.photos.place == nil
}

func (w *worker) buffered() uint64 {
	w.photos.lock()
	defer w.photos.unlock()
	return w.photos.buffer.size
}

func (w *worker) buffers(low, high uint64) {
	w.t.Helper()
	if size := w.buffered(); size < low || size > high {
		w.t.Fatalf("%d ids are buffered, want %d to %d", size, low, high)
	}
}

func (w *worker) hasItsReserve() {
	w.t.Helper()
	w.buffers(hourTarget, hourTarget+300)
}

// awaitWarnings waits until the handle has logged each cause that it has met, and returns the log.
func (w *worker) awaitWarnings() (warnings []string) {
	w.photos.lock()
	causes := len(w.photos.loggedCauses)
	w.photos.unlock()
	waitUntil(w.t, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		warnings = w.warnings
		return len(warnings) >= causes
	})
	return warnings
}

// warned checks that the log has one warning with each of these parts, and no other.
func (w *worker) warned(parts ...string) {
	w.t.Helper()
	warnings := w.awaitWarnings()
	equal(w.t, len(warnings), len(parts))
	for index, part := range parts {
		if !strings.Contains(warnings[index], part) {
			w.t.Fatalf("got %q, want %q", warnings[index], part)
		}
	}
}

func TestReserveCoversAnOutageOfItsLengthAndReturnsAfterwards(t *testing.T) {
	w := warmWorker(t)
	w.run(15 * time.Second)
	w.hasItsReserve()

	w.serveWith(unavailable)
	w.run(time.Hour)
	w.buffers(1, hourTarget/10)
	equal(t, w.refillErrors.Load() <= int32(time.Hour/refillPause), true)

	w.serveWith(w.forward)
	w.run(2 * refillPause)
	w.hasItsReserve()
	w.warned()
}

func TestReserveCoversAnOutageIfEveryCallEndsAMeasurement(t *testing.T) {
	const pause = 20 * time.Second
	w := newWorker(t, Config{Reserve: Outage(time.Hour)})
	runRarely := func(duration time.Duration) {
		for ; duration > 0; duration -= pause {
			w.elapsed.Add(int64(pause - callInterval))
			w.run(callInterval)
		}
	}
	runRarely(time.Minute)

	w.serveWith(unavailable)
	runRarely(time.Hour)
	w.warned()
}

func TestReserveCoversAnOutageForBatchesAtPeriodsFrom1SecondTo5Minutes(t *testing.T) {
	const outage = 15 * time.Minute
	for _, period := range []time.Duration{time.Second, 5 * time.Second, 20 * time.Second, time.Minute, 5 * time.Minute} {
		t.Run(period.String(), func(t *testing.T) {
			w := newWorker(t, Config{Reserve: Outage(outage)})
			w.runBatches(period, greater(40*time.Second, 2*period))

			w.serveWith(unavailable)
			w.runBatches(period, outage+period)
		})
	}
}

func TestReadingIsReusedFor1HourUnlessADiscardDropsIt(t *testing.T) {
	w := newWorker(t, Config{Reserve: Outage(15 * time.Minute)})
	w.runBatches(time.Minute, time.Hour)
	equal(t, w.reads.Load(), 1)
	w.runBatches(time.Minute, 3*time.Minute)
	equal(t, w.reads.Load(), 2)
	w.photos.Discard()
	w.runBatches(time.Minute, 2*time.Minute)
	equal(t, w.reads.Load(), 3)
}

func TestReserveOfANarrowKeyGrowsWithUseWithoutAWarning(t *testing.T) {
	w := newWorker(t, Config{Reserve: Outage(15 * time.Minute)}, MaxValue(math.MaxInt32))
	w.run(20 * time.Second)
	w.buffers(2000, 2500)
	w.run(280 * time.Second)
	w.buffers(9000, 11_000)
	w.warned()
}

func TestTopUpNeitherWaitsNorShrinksForALimitOnRequests(t *testing.T) {
	w := warmWorker(t)
	w.divert(isTopUp, requestLimit)
	w.run(10 * time.Second)
	equal(t, w.topUps.Load(), 1)
	equal(t, w.refillErrors.Load(), 0)
	w.warned(" ids for now, because the cluster rejected a lease")
}

func TestBufferServesCallsWhileARefillHangs(t *testing.T) {
	w := warmWorker(t)
	w.run(15 * time.Second)
	defer w.runUntilHeld(func(exchange) bool { return true }, w.forward)()
	for range make([]struct{}, time.Hour/callInterval) {
		w.take(canceled())
	}
}

func TestSteadyWorkerNeedsOneTopUpAndNoWarning(t *testing.T) {
	w := warmWorker(t, Start(math.MaxInt64), MaxValue(math.MaxUint64))
	w.run(10 * time.Minute)
	w.hasItsReserve()
	equal(t, w.topUps.Load(), 1)
	w.warned()
}

func TestHandleWithoutAReserveReadsNothing(t *testing.T) {
	w := newWorker(t, Config{})
	w.run(time.Minute)
	equal(t, w.reads.Load(), 0)
	w.buffers(1, 200)
}

func TestOneIDOrAShortBurstLeasesNoReserve(t *testing.T) {
	w := newWorker(t, Config{Reserve: Outage(time.Hour)})
	w.run(callInterval)
	w.buffers(99, 99)
	w.run(14 * time.Second)
	w.buffers(1, 200)
	equal(t, w.reads.Load(), 0)
}

func TestLaneEndsAtEachCheckAndRefillThreshold(t *testing.T) {
	w := warmWorker(t)
	w.run(5 * time.Second)
	for range make([]struct{}, 1000) {
		refills := w.photos.refills.Load()
		w.run(callInterval)
		w.photos.lock()
		isCheckDue := w.photos.buffer.used >= w.photos.reserve.nextCheck
		due, _ := w.photos.reserve.plan(w.photos.buffer.size, w.photos.lead)
		w.photos.unlock()
		equal(t, isCheckDue, false)
		equal(t, due == noRefill || w.photos.refills.Load() > refills, true)
	}
}

func TestSeveralLeasesBuildAReserve(t *testing.T) {
	limited := warmWorker(t, MaxLease(1000))
	bounded := newWorker(t, Config{Reserve: Outage(time.Hour), RangeMax: 1000})
	limited.run(15 * time.Second)
	bounded.run(30 * time.Second)
	limited.hasItsReserve()
	bounded.hasItsReserve()
	equal(t, bounded.topUps.Load(), 0)
	bounded.warned()
}

func TestSmallLeasesLimitTheReserveAndWarnOnce(t *testing.T) {
	w := warmWorker(t, MaxLease(50))
	w.run(14 * time.Second)
	w.buffers(topUpsMax*50-200, topUpsMax*50+100)
	w.run(3 * time.Minute)
	w.hasItsReserve()
	w.warned(" ids for now, because leases are small; raise the sequence's max_lease")
}

func TestOnlyAReadOrATopUpIsOptionalAlsoAfterTheTopUpShrinks(t *testing.T) {
	echo := scriptedNode(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header()["Highwater-Optional"] = r.Header["Highwater-Optional"]
	})
	network, _ := newHTTPTransport(newResolver(background), Config{Timeout: patience})
	t.Cleanup(network.disconnect)
	w := newWorker(t, Config{Reserve: Outage(time.Hour)})
	w.serveWith(func(e exchange) (response, *failure) {
		received, failed := network.send(e.ctx, echo, e.request, "")
		if got := received.header.Get("Highwater-Optional"); failed != nil || (got == "true") != (isRead(e) || isTopUp(e)) {
			t.Errorf("%s %s has Highwater-Optional %q (failure: %v)", e.method, e.body, got, failed)
		}
		if isTopUp(e) {
			return replyProblem("quota", true, `,"ids_per_second":2000`)
		}
		return w.forward(e)
	})
	w.run(25 * time.Second)
	equal(t, w.topUps.Load(), 2)
}

func TestTopUpShrinksToARateQuotaButDoesNotWaitForIt(t *testing.T) {
	w := warmWorker(t)
	w.divert(isTopUp, func(exchange) (response, *failure) { return replyProblem("quota", true, `,"ids_per_second":2000`) })
	w.run(10 * time.Second)
	equal(t, w.topUps.Load(), 2)
	w.run(time.Minute)
	w.buffers(1, 1000)
	equal(t, w.topUps.Load() <= int32(time.Duration(w.elapsed.Load())/measurementDuration)*2, true)
	equal(t, w.refillErrors.Load(), 0)
	w.warned(" ids for now, because the cluster rejected a lease: highwater: request rejected: http://a returned quota")
}

func TestNearlyExhaustedSequenceLimitsTheReserveAndWarnsOnce(t *testing.T) {
	w := warmWorker(t, MaxValue(20_005_000))
	w.run(time.Minute)
	w.buffers(2000, 2300)
	w.warned(" to 2000 ids, which is 0.01% of those that remain; raise")
}

func TestReserveGrowsSoonAfterItsSequenceIsWidened(t *testing.T) {
	w := warmWorker(t, MaxValue(999_999))
	w.run(time.Minute)
	w.buffers(1, 300)

	w.fake.mu.Lock()
	w.fake.sequences["photos"].Remaining = 1 << 52
	w.fake.mu.Unlock()
	w.run(40 * time.Second)
	w.hasItsReserve()

	reads := w.reads.Load()
	w.run(time.Minute)
	equal(t, w.reads.Load(), reads)
}

// blockedLog is a log whose reader has stalled until the channel is closed.
type blockedLog chan struct{}

func (b blockedLog) Write(line []byte) (int, error) {
	<-b
	return len(line), nil
}

func TestBlockedLogStopsNeitherCallersNorRefillsAndKeepsNoSlot(t *testing.T) {
	w := warmWorker(t)
	blocked := make(blockedLog)
	defer close(blocked)
	log.SetOutput(blocked)
	w.photos.client.onRefillError = func(string, error) {
		w.refillErrors.Add(1)
		<-blocked
	}

	w.divert(isRead, requestLimit)
	w.run(10 * time.Second)
	waitUntil(t, func() bool { return w.slotUse() == [2]int{} })
	w.serveWith(w.forward)
	w.run(30 * time.Second)
	w.serveWith(unavailable)
	w.run(20 * time.Second)
	waitUntil(t, func() bool { return w.refillErrors.Load() > 1 })

	w.serveWith(w.forward)
	w.run(2 * refillPause)
	w.hasItsReserve()
}

func TestTimeBasedSequenceHasNoReserveAndWarnsOnce(t *testing.T) {
	w := warmWorker(t, Time("js"))
	w.run(time.Minute)
	w.buffers(1, 200)
	w.warned(": a time-based sequence has no reserve")
}

func TestFailedReadKeepsThePreviousLimitAndIsNoFailedRefill(t *testing.T) {
	w := warmWorker(t)
	w.divert(isRead, denied)
	w.run(time.Minute)
	w.buffers(1, 200)

	w.serveWith(w.forward)
	w.run(20 * time.Second)
	w.divert(isRead, unavailable)
	reads := w.reads.Load()
	w.run(readingAgeMax + time.Minute)

	equal(t, w.reads.Load() > reads, true)
	w.hasItsReserve()
	equal(t, w.refillErrors.Load(), 0)
	w.warned(", because the sequence cannot be read: highwater: request rejected: http://a returned denied")
}

func TestTopUpThatRepeatsIDsDropsTheBufferAndReachesTheNextCaller(t *testing.T) {
	w := warmWorker(t)
	w.runUntilHeld(isTopUp, func(e exchange) (response, *failure) { return e.grant(1) })()
	waitUntil(t, func() bool { return w.refillErrors.Load() == 1 })
	fails(t, errorOf(w.photos.Next(background)), ErrFenced)
	w.warned()
}

func TestCallerThatWaitsDuringAReadOrATopUpGetsARange(t *testing.T) {
	for _, held := range []func(exchange) bool{isRead, isTopUp} {
		for _, serve := range []func(exchange) (response, *failure){denied, unavailable} {
			w := warmWorker(t)
			release := w.runUntilHeld(held, serve)
			batch := startBatch(background, w.photos, 500)
			waitForDemand(t, w.photos, 500)
			release()
			equal(t, len(must(batch())), 500)
			// The next worker must not receive this one's warning.
			w.photos.Close()
			w.awaitWarnings()
		}
	}
}

func TestDiscardDropsTheReserveAndItsRequestInFlight(t *testing.T) {
	for _, held := range []func(exchange) bool{isRead, isTopUp} {
		w := warmWorker(t)
		release := w.runUntilHeld(held, w.forward)
		w.photos.Discard()
		release()
		w.run(14 * time.Second)
		w.buffers(1, 200)
		w.run(16 * time.Second)
		w.hasItsReserve()
	}
}

func TestConcurrentCallersWithAReserveReceiveEveryIDOnce(t *testing.T) {
	w := newWorker(t, Config{Reserve: Outage(time.Minute)})
	ids := takeConcurrently(t, w.photos, func(int) { w.elapsed.Add(int64(callInterval)) })
	for index, id := range ids {
		equal(t, id, int64(index+1))
	}
	equal(t, w.reads.Load() > 0, true)
}
