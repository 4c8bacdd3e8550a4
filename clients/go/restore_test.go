package highwater

import (
	"net/http"
	"sync/atomic"
	"testing"
)

const waitingView = `{"cluster":"restored","epoch":2,"restore_wait":"2 hosts are missing"}`

func TestNewClientSkipsARestoredNodeThatWaits(t *testing.T) {
	client, network := scripted(t, Config{URLs: []string{"waiting", "a"}}, func(e exchange) (response, *failure) {
		return e.grant(1)
	})
	member := network.probe
	network.probe = func(node string) (response, *failure) {
		if node == "waiting" {
			return reply(http.StatusOK, waitingView)
		}
		return member(node)
	}

	must(client.Lease(background, "photos", 1))

	equal(t, client.caller.topology.nodes.usable(), []string{"http://a"})
}

func TestOnlyNodeReportsItsWaitAndServesAfterIt(t *testing.T) {
	var isReady atomic.Bool
	client, network := scripted(t, Config{}, func(e exchange) (response, *failure) {
		if isReady.Load() {
			return e.grant(1)
		}
		return replyProblem("waiting", false, "")
	})
	network.probe = func(string) (response, *failure) { return reply(http.StatusOK, waitingView) }

	equal(t, fails(t, errorOf(client.Lease(background, "photos", 1)), ErrRefused).Code, "waiting")
	isReady.Store(true)
	// The grant has a lower epoch, so the client would reject it if it had adopted the waiting cluster.
	must(client.Lease(background, "photos", 1))
}
