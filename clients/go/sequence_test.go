package highwater

import (
	"context"
	"math"
	"sort"
	"testing"
	"time"
)

// takeConcurrently takes single ids and batches in 8 goroutines. It checks that each goroutine's
// ids ascend, and returns all ids in order.
func takeConcurrently(t *testing.T, s *Sequence, between func(round int)) []int64 {
	var results []func() ([]int64, error)
	for caller := 0; caller < 8; caller++ {
		results = append(results, start(func() (ids []int64, _ error) {
			for round := 1; round <= 2000; round++ {
				ids = append(ids, must(s.Next(background)))
				if round%50 == 0 {
					ids = append(ids, must(s.NextBatch(background, 7))...)
				}
				between(round)
			}
			return ids, nil
		}))
	}
	var all []int64
	for _, result := range results {
		ids := must(result())
		equal(t, sort.SliceIsSorted(ids, func(i, j int) bool { return ids[i] < ids[j] }), true)
		all = append(all, ids...)
	}
	sort.Slice(all, func(i, j int) bool { return all[i] < all[j] })
	return all
}

func TestConcurrentCallersReceiveEveryIDOnce(t *testing.T) {
	_, _, photos := fakePhotos(t, Config{RangeMax: 200}, Start(0), Increment(3))
	for index, id := range takeConcurrently(t, photos, func(int) {}) {
		equal(t, id, int64(3*index))
	}
}

func TestConcurrentDiscardsRepeatNoID(t *testing.T) {
	_, client, photos := fakePhotos(t, Config{})
	ids := takeConcurrently(t, photos, func(round int) {
		if round%100 == 0 {
			client.Discard()
		}
	})
	for index := range ids[1:] {
		equal(t, ids[index] < ids[index+1], true)
	}
}

func TestBufferedIDNeedsNoAllocation(t *testing.T) {
	_, _, photos := fakePhotos(t, Config{RangeMin: 100_000})
	must(photos.Next(background))
	equal(t, testing.AllocsPerRun(10_000, func() { must(photos.Next(background)) }), 0)
}

func TestIDAboveInt64FailsAndStaysBuffered(t *testing.T) {
	_, _, photos := fakePhotos(t, Config{}, Start(math.MaxInt64-1), MaxValue(math.MaxUint64))
	fails(t, errorOf(photos.NextBatch(background, 3)), ErrOverflow)
	equal(t, must(photos.Next(background)), math.MaxInt64-1)
	equal(t, must(photos.Next(background)), math.MaxInt64)
	fails(t, errorOf(photos.Next(background)), ErrOverflow)
	equal(t, must(photos.NextUint64(background)), math.MaxInt64+1)
	equal(t, must(photos.NextBatchUint64(background, 1)), []uint64{math.MaxInt64 + 2})
}

func TestRangesShrinkToTheLimitsOfTheSequence(t *testing.T) {
	fake, _, photos := fakePhotos(t, Config{}, MaxLease(7), MaxValue(20))
	equal(t, fails(t, errorOf(photos.NextBatch(background, 21)), ErrRefused).Code, "exhausted")
	equal(t, must(photos.NextBatch(background, 20))[19], 20)
	equal(t, fake.Leases(), 3)
}

func TestCanceledBatchUnblocksLaterCallersAndConsumesNothing(t *testing.T) {
	_, photos, leases := heldPhotos(t, Config{})
	ctx, cancel := context.WithCancel(background)
	large := startBatch(ctx, photos, 15)
	receive(t, leases).grant(1, 10)
	receive(t, leases)
	small := startBatch(background, photos, 2)
	waitForDemand(t, photos, 17)

	cancel()

	equal(t, fails(t, errorOf(large()), ErrUnavailable, context.Canceled).Outcome(), OutcomeNotApplied)
	equal(t, must(small()), []int64{1, 2})
}

func TestRefillStartsAtTheLowWaterMarkAndReportsItsFailure(t *testing.T) {
	errs := make(chan error, 100)
	_, photos, leases := heldPhotos(t, Config{OnRefillError: func(_ string, err error) { errs <- err }})
	first := startBatch(background, photos, 1)
	receive(t, leases).grant(1, 10)
	must(first())
	for id := int64(2); id <= 8; id++ {
		equal(t, photos.refills.Load(), 1)
		equal(t, must(photos.Next(background)), id)
	}
	equal(t, photos.refills.Load(), 2)

	receive(t, leases).reject("denied")

	equal(t, fails(t, receive(t, errs), ErrRefused).Code, "denied")
	equal(t, must(photos.Next(background)), 9)
}

func TestDiscardSharesNoRangeKeyOrConnectionWithEarlierRefills(t *testing.T) {
	client, photos, leases := heldPhotos(t, Config{})
	first := startBatch(background, photos, 9)
	receive(t, leases).grant(1, 10)
	must(first())
	stale := receive(t, leases)
	// This lease leaves an idle connection.
	lease := start(func() (Grant, error) { return client.Lease(background, "photos", 1) })
	idle := receive(t, leases)
	idle.grant(21, 1)
	must(lease())

	client.Discard()
	next := startBatch(background, photos, 1)
	fresh := receive(t, leases)
	stale.grant(11, 10)
	fresh.grant(31, 10)

	equal(t, must(next()), []int64{31})
	equal(t, fresh.key != stale.key && fresh.address != stale.address && fresh.address != idle.address, true)
}

func TestDiscardFailsALeaseInFlight(t *testing.T) {
	client, _, leases := heldPhotos(t, Config{})
	lease := start(func() (Grant, error) { return client.Lease(background, "photos", 1) })
	pending := receive(t, leases)
	client.Discard()
	pending.grant(1, 1)
	fails(t, errorOf(lease()), ErrUnknownOutcome)
}

func TestDiscardedRefillThatRepeatsIDsReachesACaller(t *testing.T) {
	errs := make(chan error, 100)
	_, photos, leases := heldPhotos(t, Config{OnRefillError: func(_ string, err error) { errs <- err }})
	first := startBatch(background, photos, 9)
	receive(t, leases).grant(1, 10)
	must(first())
	stale := receive(t, leases)
	photos.Discard()
	stale.grant(5, 10)
	fails(t, receive(t, errs), ErrFenced)

	equal(t, fails(t, errorOf(photos.Next(background)), ErrFenced).Outcome(), OutcomeUnknown)
	fails(t, errorOf(photos.Next(background)), ErrFenced)
	equal(t, len(leases), 0)
}

func TestCloseFailsWaitingAndLaterCalls(t *testing.T) {
	client, photos, leases := heldPhotos(t, Config{})
	waiting := startBatch(background, photos, 1)
	receive(t, leases)
	photos.Close()
	fails(t, errorOf(waiting()), ErrClosed)
	fails(t, errorOf(photos.Next(background)), ErrClosed)

	waiting = startBatch(background, must(client.Sequence("photos")), 1)
	receive(t, leases)
	client.Close()
	fails(t, errorOf(waiting()), ErrClosed)
	fails(t, errorOf(client.Sequence("photos")), ErrClosed)
	fails(t, errorOf(client.Lease(background, "photos", 1)), ErrClosed)
}

func TestRangeSizeFollowsTheRateAndALimitExpires(t *testing.T) {
	s := newSizer(defaultBounds)
	now := time.Now()
	var used uint64
	after := func(seconds time.Duration, ids uint64) uint64 {
		now = now.Add(seconds * time.Second)
		used += ids
		return s.next(now, used, 0)
	}
	equal(t, []uint64{after(0, 0), after(1, 100), after(1, 30), after(10, 1)}, []uint64{100, 200, 300, 150})
	equal(t, s.lowWater(150), 30)
	s.setLimit(now, 7)
	equal(t, []uint64{after(29, 1000), after(2, 1000)}, []uint64{7, 14})
	equal(t, s.lowWater(14), 1000)
}
