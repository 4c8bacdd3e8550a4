package highwater

import (
	"context"
	"testing"
	"time"
)

// backdate waits for the refill in flight, and then makes the buffered ranges older.
func backdate(t *testing.T, s *Sequence, age time.Duration) {
	waitUntil(t, func() bool {
		s.lock()
		defer s.unlock()
		return !s.isRefilling
	})
	s.lock()
	defer s.unlock()
	for index, ids := range s.buffer.spans {
		s.buffer.spans[index].sent = ids.sent.Add(-age)
	}
}

func TestExpiredIDsBecomeAGap(t *testing.T) {
	for maxAge, next := range map[*time.Duration]int64{nil: 2, Age(2 * time.Hour): 2, Age(time.Hour): 101} {
		_, _, photos := fakePhotos(t, Config{MaxAge: maxAge})
		must(photos.Next(background))
		backdate(t, photos, time.Hour)
		equal(t, must(photos.Next(background)), next)
	}
}

func TestCallRenewsARangeBeforeItExpires(t *testing.T) {
	fake, _, photos := fakePhotos(t, Config{MaxAge: Age(time.Hour)})
	must(photos.Next(background))
	backdate(t, photos, 50*time.Minute)
	equal(t, must(photos.Next(background)), 2)
	backdate(t, photos, 10*time.Minute)
	equal(t, fake.Leases(), 2)
	equal(t, must(photos.Next(canceled())), 101)
}

func TestRangeThatExpiresInFlightServesOnlyEarlierCalls(t *testing.T) {
	_, photos, leases := heldPhotos(t, Config{MaxAge: Age(time.Nanosecond)})
	early := startBatch(background, photos, 5)
	first := receive(t, leases)
	late := startBatch(background, photos, 15)
	waitForDemand(t, photos, 20)
	first.grant(1, 10)
	receive(t, leases).grant(11, 10)
	receive(t, leases).grant(21, 5)

	equal(t, must(early())[0], 1)
	equal(t, must(late())[0], 11)
	waitForDemand(t, photos, 0)
	equal(t, photos.refills.Load(), 3)
}

func TestZeroMaxAgeSharesOneLeaseOfExactlyTheAwaitedIDs(t *testing.T) {
	_, photos, leases := heldPhotos(t, Config{MaxAge: Age(0)})
	ctx, cancel := context.WithCancel(background)
	abandoned := startBatch(ctx, photos, 2)
	stale := receive(t, leases)
	cancel()
	fails(t, errorOf(abandoned()), context.Canceled)
	one := startBatch(background, photos, 1)
	waitForDemand(t, photos, 1)
	two := startBatch(background, photos, 2)
	waitForDemand(t, photos, 3)
	stale.grant(1, 2)
	receive(t, leases).grant(3, 3)

	equal(t, append(must(one()), must(two())...), []int64{3, 4, 5})
}

func TestConcurrentCallersWithMaxAgeRepeatNoID(t *testing.T) {
	_, _, photos := fakePhotos(t, Config{MaxAge: Age(5 * time.Millisecond)})
	ids := takeConcurrently(t, photos, func(int) {})
	for index := range ids[1:] {
		equal(t, ids[index] < ids[index+1], true)
	}
}

func TestRangeIsSizedForMaxAge(t *testing.T) {
	s := newSizer(bounds{min: 10, max: 1000, maxAge: time.Second})
	now := time.Now()
	s.next(now, 0, 0)
	equal(t, s.next(now.Add(time.Second/2), 50, 0), 80)
	equal(t, s.lowWater(10), 16)
}

func TestQuietWorkerLeasesOneIDPerCall(t *testing.T) {
	fake, _, photos := fakePhotos(t, Config{MaxAge: Age(time.Hour)})
	must(photos.Next(background))
	for id := int64(101); id <= 103; id++ {
		backdate(t, photos, time.Hour)
		photos.lock()
		photos.sizer.since = photos.sizer.since.Add(-time.Hour)
		photos.unlock()
		equal(t, must(photos.Next(background)), id)
	}
	backdate(t, photos, 0)
	equal(t, fake.Leases(), 4)
}

func TestNegativeOrConflictingMaxAgeIsRejected(t *testing.T) {
	_, client, _ := fakePhotos(t, Config{})
	fails(t, errorOf(New(Config{MaxAge: Age(-1)})), ErrInvalid)
	fails(t, errorOf(client.SequenceWith("photos", SequenceOptions{MaxAge: Age(0)})), ErrInvalid)
	strict := must(client.SequenceWith("albums", SequenceOptions{MaxAge: Age(0)}))
	equal(t, must(client.Sequence("albums")) == strict, true)
}
