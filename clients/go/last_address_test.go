package highwater

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

func TestChangeReachesALastAddressUnlessItsStatusIsMissingOrShowsAnotherCluster(t *testing.T) {
	const noResponse = 0
	for _, test := range []struct {
		status int
		body   string
		passes bool
	}{
		{200, healthyBody, true},
		{200, "Welcome", true},
		{404, "Not Found", true},
		{429, problemBody("quota", true), true},
		{502, "Bad Gateway", true},
		{200, `{"cluster":"b","epoch":2}`, false},
		{409, otherClusterBody, false},
		{401, problemBody("unauthenticated", false), false},
		{noResponse, "", false},
	} {
		test := test
		var hasChanged atomic.Bool
		n := inDNSOutage(t, httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPut {
				hasChanged.Store(true)
				fmt.Fprint(w, `{"sequence":"photos"}`)
				return
			}
			if test.status == noResponse {
				panic(http.ErrAbortHandler)
			}
			w.WriteHeader(test.status)
			fmt.Fprint(w, test.body)
		})), "ids.test", Config{})
		n.client.fence.current = identity{"a", 1}

		_, failed := n.attempt(request{method: http.MethodPut, path: sequencePath("photos"), sequence: "photos", body: []byte("{}")})

		equal(t, hasChanged.Load(), test.passes)
		equal(t, failed == nil, test.passes)
		equal(t, test.passes || failed.kind == notApplied, true)
	}
}
