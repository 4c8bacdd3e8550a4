package highwater

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"time"
)

// patience is longer than any step takes on a busy machine.
const patience = 40 * time.Second

var background = context.Background()

func TestMain(m *testing.M) {
	for _, name := range []string{"HIGHWATER_URL", "HIGHWATER_TOKEN_FILE", "HIGHWATER_CA_CERT", "HIGHWATER_CLUSTER_ID", "HIGHWATER_RESERVE"} {
		os.Unsetenv(name)
	}
	os.Exit(m.Run())
}

func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func succeed(err error) {
	if err != nil {
		panic(err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

// fails checks that err matches every target, and returns its details.
func fails(t *testing.T, err error, targets ...error) *Error {
	t.Helper()
	var details *Error
	for _, target := range targets {
		if !errors.Is(err, target) || !errors.As(err, &details) {
			t.Fatalf("got %v, want %v", err, target)
		}
	}
	return details
}

func waitUntil(t *testing.T, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the condition did not become true")
		}
	}
}

func receive[T any](t *testing.T, channel <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-channel:
	case <-time.After(patience):
		t.Fatal("nothing arrived")
	}
	return value
}

func writeFile(t *testing.T, content string, mode os.FileMode) string {
	path := filepath.Join(t.TempDir(), "file")
	succeed(os.WriteFile(path, []byte(content), mode))
	succeed(os.Chmod(path, mode))
	return path
}

func open(t *testing.T, create func(Config) (*Client, error), config Config) *Client {
	if config.Timeout == 0 {
		config.Timeout = patience
	}
	client := must(create(config))
	t.Cleanup(func() { client.Close() })
	return client
}

// fakePhotos returns a fake cluster with the sequence "photos", a client and its handle.
func fakePhotos(t *testing.T, config Config, settings ...Setting) (*FakeCluster, *Client, *Sequence) {
	fake := new(FakeCluster)
	succeed(open(t, fake.NewClient, Config{}).CreateSequence(background, "photos", settings...))
	client := open(t, fake.NewClient, config)
	return fake, client, must(client.Sequence("photos"))
}

// scriptedNode starts a server that reports a cluster, and passes other requests to serve.
func scriptedNode(t *testing.T, serve http.HandlerFunc) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/cluster" {
			fmt.Fprint(w, `{"cluster":"a","epoch":1}`)
		} else {
			serve(w, r)
		}
	}))
	t.Cleanup(server.Close)
	return server.URL
}

func writeGrant(w http.ResponseWriter, first, count int) {
	const format = `{"sequence":"photos","first":%d,"last":"%d","count":%d,"increment":1,"cluster":"a","epoch":1,"new":[{}]}`
	fmt.Fprintf(w, format, first, first+count-1, count)
}

func grantOne(w http.ResponseWriter, _ *http.Request) { writeGrant(w, 1, 1) }

func resolverOf(client *Client) *resolver { return client.caller.sender.resolver }

func writeRejection(w http.ResponseWriter, code string) {
	w.WriteHeader(http.StatusConflict)
	fmt.Fprintf(w, `{"code":%q,"outcome":"not_applied","retryable":false}`, code)
}

// pendingLease is a request that waits until the test responds to it.
type pendingLease struct {
	key, address string
	respond      chan func(http.ResponseWriter)
}

func (p pendingLease) grant(first, count int) {
	p.respond <- func(w http.ResponseWriter) { writeGrant(w, first, count) }
}

func (p pendingLease) reject(code string) {
	p.respond <- func(w http.ResponseWriter) { writeRejection(w, code) }
}

// heldPhotos returns a client whose leases the test serves, and a handle with ranges of 10 ids.
func heldPhotos(t *testing.T, config Config) (*Client, *Sequence, <-chan pendingLease) {
	leases := make(chan pendingLease, 100)
	ended := make(chan struct{})
	config.URLs = []string{scriptedNode(t, func(w http.ResponseWriter, r *http.Request) {
		lease := pendingLease{r.Header.Get("Idempotency-Key"), r.RemoteAddr, make(chan func(http.ResponseWriter), 1)}
		leases <- lease
		select {
		case write := <-lease.respond:
			write(w)
		case <-ended:
		}
	})}
	t.Cleanup(func() { close(ended) })
	client := open(t, New, config)
	// A slow test must cause no hedge.
	client.caller.sender.hedgeDelayMax = patience
	return client, must(client.SequenceWith("photos", SequenceOptions{RangeMin: 10, RangeMax: 10})), leases
}

// start runs a call in a goroutine, and returns a function that waits for its result.
func start[T any](call func() (T, error)) func() (T, error) {
	var value T
	done := make(chan error, 1)
	go func() {
		var err error
		value, err = call()
		done <- err
	}()
	return func() (T, error) {
		select {
		case err := <-done:
			return value, err
		case <-time.After(patience):
			panic("the call did not return")
		}
	}
}

func startBatch(ctx context.Context, s *Sequence, count int) func() ([]int64, error) {
	return start(func() ([]int64, error) { return s.NextBatch(ctx, count) })
}

func waitForDemand(t *testing.T, s *Sequence, demand uint64) {
	waitUntil(t, func() bool {
		s.lock()
		defer s.unlock()
		return s.demand == demand
	})
}
