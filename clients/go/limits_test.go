package highwater

import (
	"container/list"
	"strconv"
	"testing"
	"time"
)

func TestRetryBudgetAllowsABurstAndThen50PerSecond(t *testing.T) {
	var c caller
	began := time.Now()
	var starts []time.Time
	for range make([]struct{}, 150) {
		start, ok := c.reserveRetry(began, began.Add(time.Hour))
		equal(t, ok, true)
		starts = append(starts, start)
	}

	equal(t, starts[49].After(time.Now()), false)
	equal(t, starts[149].Before(began.Add(2*time.Second)), false)
	_, ok := c.reserveRetry(began, starts[149])
	equal(t, ok, false)
}

func TestFullFenceForgetsTheLeastRecentlyLeasedSequence(t *testing.T) {
	f := fence{sequences: map[string]*list.Element{}}
	lease := func(name string) {
		succeed(public(f.accept(Grant{Sequence: name, First: 1, Last: 1, Cluster: "a", Epoch: 1}, mark{})))
	}
	isKnown := func(name string) bool {
		_, past := f.snapshot(name)
		return past.highest.isSet
	}
	for number := 0; number < 100_000; number++ {
		lease(strconv.Itoa(number))
	}
	lease("0")
	equal(t, isKnown("1"), true)

	lease("new")

	equal(t, []bool{isKnown("0"), isKnown("1"), isKnown("new")}, []bool{true, false, true})
}
