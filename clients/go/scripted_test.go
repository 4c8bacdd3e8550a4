package highwater

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// exchange is a request to a scripted transport.
type exchange struct {
	request
	ctx  context.Context
	node string
	// number counts the requests from 1, without the probes of the cluster check.
	number int32
}

// hang returns the result of a request that gets no response.
func (e exchange) hang() (response, *failure) {
	<-e.ctx.Done()
	return response{}, &failure{kind: maybeApplied, message: "no response", hint: timeoutHint}
}

func (e exchange) count() int {
	var body struct{ Count int }
	succeed(json.Unmarshal(e.body, &body))
	return body.Count
}

func (e exchange) grant(first int) (response, *failure) {
	const format = `{"sequence":"photos","first":%d,"last":%d,"count":%d,"increment":1,"cluster":"a","epoch":1}`
	return reply(http.StatusCreated, format, first, first+e.count()-1, e.count())
}

func reply(status int, format string, arguments ...any) (response, *failure) {
	return response{status: status, body: fmt.Appendf(nil, format, arguments...)}, nil
}

func replyProblem(code string, retryable bool, fields string) (response, *failure) {
	return reply(http.StatusConflict, `{"code":%q,"outcome":"not_applied","retryable":%t%s}`, code, retryable, fields)
}

type scriptedTransport struct {
	// FakeCluster supplies the methods other than send.
	FakeCluster
	probe    func(node string) (response, *failure)
	serve    func(exchange) (response, *failure)
	requests atomic.Int32
	inFlight atomic.Int32
}

func (s *scriptedTransport) send(ctx context.Context, node string, r request, _ string) (response, *failure) {
	node = strings.TrimPrefix(node, "http://")
	if r.path == clusterRequest.path {
		return s.probe(node)
	}
	s.inFlight.Add(1)
	defer s.inFlight.Add(-1)
	return s.serve(exchange{r, ctx, node, s.requests.Add(1)})
}

// scripted returns a client that hedges after 1 ms. Its nodes, "a" unless configured, are in one cluster.
func scripted(t *testing.T, config Config, serve func(exchange) (response, *failure)) (*Client, *scriptedTransport) {
	network := &scriptedTransport{serve: serve}
	network.probe = func(string) (response, *failure) { return reply(http.StatusOK, `{"cluster":"a","epoch":1}`) }
	if config.URLs == nil {
		config.URLs = []string{"a"}
	}
	config.OnRefillError = func(string, error) {}
	client := open(t, func(config Config) (*Client, error) {
		client, err := newClient(config, func(*resolver, Config) (transport, *Error) { return network, nil })
		return client, public(err)
	}, config)
	client.caller.sender.hedgeDelayMax = time.Millisecond
	return client, network
}
