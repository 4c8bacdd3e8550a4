package highwater

import (
	"container/list"
	"net/http"
	"strconv"
	"strings"
	"testing"
)

func TestRepeatFencesEveryLaterCallOfItsSequence(t *testing.T) {
	fake, client, photos := fakePhotos(t, Config{})
	succeed(client.CreateSequence(background, "albums"))
	albums := must(client.Sequence("albums"))
	must(albums.Next(background))
	must(photos.Next(background))
	repeated := Grant{Sequence: "photos", First: 100, Last: 100, Cluster: FakeClusterID, Epoch: 1}
	fails(t, client.fence.accept(repeated, mark{100, true}), ErrFenced)
	leases := fake.Leases()
	isFenced := func(err error) {
		t.Helper()
		equal(t, strings.HasSuffix(fails(t, err, ErrFenced).Error(), "and then restart"), true)
	}

	isFenced(errorOf(client.Lease(background, "photos", 1)))
	isFenced(errorOf(client.LeaseWithKey(background, "photos", 1, "order-17")))
	isFenced(errorOf(photos.Next(background)))
	isFenced(errorOf(photos.NextBatch(background, 2)))
	client.Discard()
	isFenced(errorOf(photos.Next(background)))
	photos.Close()
	isFenced(errorOf(must(client.SequenceWith("photos", SequenceOptions{MaxAge: Age(0)})).Next(background)))

	equal(t, fake.Leases(), leases)
	equal(t, must(albums.Next(background)), 101)
	equal(t, must(open(t, fake.NewClient, Config{}).Lease(background, "photos", 1)).First, 101)
}

func TestRepeatedLeaseDropsBufferedIDsAndFailsCallsInFlight(t *testing.T) {
	client, photos, leases := heldPhotos(t, Config{OnRefillError: func(string, error) {}})
	lease := func() (Grant, error) { return client.Lease(background, "photos", 10) }
	first := startBatch(background, photos, 1)
	receive(t, leases).grant(1, 10)
	must(first())
	concurrent := start(lease)
	concurrentRequest := receive(t, leases)
	waiting := startBatch(background, photos, 10)
	receive(t, leases)

	repeated := start(lease)
	receive(t, leases).grant(5, 10)

	fails(t, errorOf(repeated()), ErrFenced)
	fails(t, errorOf(waiting()), ErrFenced)
	fails(t, errorOf(photos.Next(background)), ErrFenced)
	concurrentRequest.grant(15, 10)
	fails(t, errorOf(concurrent()), ErrFenced)
}

func TestHarmlessLowerGrantsDoNotFenceTheSequence(t *testing.T) {
	client, _, leases := heldPhotos(t, Config{})
	lease := func() (Grant, error) { return client.LeaseWithKey(background, "photos", 1, "order-17") }
	overtaken := start(lease)
	overtakenRequest := receive(t, leases)
	overtaking := start(func() (Grant, error) { return client.LeaseWithKey(background, "photos", 1, "order-18") })
	receive(t, leases).grant(2, 1)
	must(overtaking())
	overtakenRequest.grant(1, 1)
	must(overtaken())

	replayed := start(lease)
	receive(t, leases).respond <- func(w http.ResponseWriter) {
		w.Header().Set("Idempotency-Replayed", "true")
		writeGrant(w, 1, 1)
	}
	must(replayed())
	for _, origin := range []identity{{"unrelated", 1}, {"old", 0}} {
		foreign := Grant{Sequence: "photos", First: 1, Last: 1, Cluster: origin.Cluster, Epoch: uint64(origin.Epoch)}
		fails(t, client.fence.accept(foreign, mark{2, true}), ErrFenced)
	}

	next := start(lease)
	receive(t, leases).grant(3, 1)
	equal(t, must(next()).First, 3)
}

func TestFullFenceNeverForgetsARepeat(t *testing.T) {
	f := fence{sequences: map[string]*list.Element{}}
	lease := func(name string, highest mark) error {
		return public(f.accept(Grant{Sequence: name, First: 1, Last: 1, Cluster: "a", Epoch: 1}, highest))
	}
	fails(t, lease("photos", mark{1, true}), ErrFenced)

	for number := 0; number <= fencedSequencesMax; number++ {
		succeed(lease(strconv.Itoa(number), mark{}))
	}

	fails(t, lease("photos", mark{}), ErrFenced)
}
