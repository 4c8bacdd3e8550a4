//go:build nodes

// These tests start real nodes of the binary that HIGHWATER_TEST_PROGRAM names.

package highwater

import (
	"context"
	"encoding/json"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func cli(t *testing.T, arguments ...string) {
	t.Helper()
	if output, err := exec.Command(os.Getenv("HIGHWATER_TEST_PROGRAM"), arguments...).CombinedOutput(); err != nil {
		t.Fatalf("highwater %v: %v: %s", arguments, err, output)
	}
}

// startNode returns a node's address, and a function that kills the node.
func startNode(t *testing.T, arguments ...string) (string, func()) {
	data := filepath.Join(t.TempDir(), "data")
	serve := []string{"serve", "--require-init=false", "--end-with-stdin", "--data-dir", data, "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"}
	node := exec.Command(os.Getenv("HIGHWATER_TEST_PROGRAM"), append(serve, arguments...)...)
	must(node.StdinPipe())
	succeed(node.Start())
	kill := func() {
		node.Process.Kill()
		node.Wait()
	}
	t.Cleanup(kill)
	var ready struct{ API string }
	waitUntil(t, func() bool {
		text, err := os.ReadFile(filepath.Join(data, "ready.json"))
		return err == nil && json.Unmarshal(text, &ready) == nil
	})
	return ready.API, kill
}

// clusterWithPhotos starts a cluster of one node, and returns its address and its id.
func clusterWithPhotos(t *testing.T) (string, string, func()) {
	address, kill := startNode(t)
	client := open(t, New, Config{URLs: []string{address}})
	succeed(client.CreateSequence(background, "photos"))
	return address, must(client.Lease(background, "photos", 1)).Cluster, kill
}

func TestLocalReadShowsTheRemainingIDsAndATimeLayout(t *testing.T) {
	address, _, _ := clusterWithPhotos(t)
	client := open(t, New, Config{URLs: []string{address}})
	succeed(client.CreateSequence(background, "all", Start(0), MaxValue(math.MaxUint64)))
	succeed(client.CreateSequence(background, "events", Time("js")))
	read := func(name string) sequenceState {
		ctx, cancel := context.WithTimeout(background, patience)
		defer cancel()
		state, err := client.readLocally(ctx, name, nil)
		return must(state, public(err))
	}
	equal(t, read("photos"), sequenceState{maxLease: 1_000_000, remaining: 1<<53 - 2})
	equal(t, read("all").remaining, math.MaxUint64)
	equal(t, read("events").isTimeBased, true)
}

func TestTLSAndTokens(t *testing.T) {
	certs := t.TempDir()
	other := t.TempDir()
	file := func(name string) string { return filepath.Join(certs, name) }
	cli(t, "cert", "ca", "--dir", certs)
	cli(t, "cert", "ca", "--dir", other)
	cli(t, "cert", "node", "127.0.0.1", "--dir", certs, "--name", "node")
	address, _ := startNode(t, "--admin-token-file", file("admin"), "--tls-cert", file("node.crt"), "--tls-key", file("node.key"))
	t.Setenv("HIGHWATER_URL", "https://"+address)
	t.Setenv("HIGHWATER_CA_CERT", file("ca.crt"))
	t.Setenv("HIGHWATER_TOKEN_FILE", file("admin"))
	succeed(open(t, New, Config{}).CreateSequence(background, "photos"))
	cli(t, "token", "create", "web", "--scope", "lease:photos", "--out", file("web"), "--timeout", "40s")
	lease := func(client *Client) error { return errorOf(client.Lease(background, "photos", 1)) }

	t.Run("wrong token, scope or scheme is rejected", func(t *testing.T) {
		equal(t, fails(t, lease(open(t, New, Config{Token: "wrong"})), ErrRefused).Code, "unauthenticated")
		err := open(t, New, Config{TokenFile: file("web")}).CreateSequence(background, "albums")
		equal(t, fails(t, err, ErrRefused).Code, "denied")
		equal(t, fails(t, lease(open(t, New, Config{URLs: []string{address}})), ErrRefused).Code, "tls_required")
	})
	t.Run("rotated token is reread", func(t *testing.T) {
		client := open(t, New, Config{TokenFile: file("web")})
		succeed(lease(client))
		cli(t, "token", "rotate", "web", "--overlap", "0s", "--out", file("web"), "--timeout", "40s")
		succeed(lease(client))
	})
	t.Run("node is untrusted until the CA file is replaced", func(t *testing.T) {
		caFile := filepath.Join(other, "ca.crt")
		client := open(t, New, Config{CAFile: caFile, Timeout: time.Second})
		waitUntil(t, func() bool { return strings.Contains(fails(t, lease(client), ErrUnavailable).Error(), "CAFile") })
		succeed(os.WriteFile(caFile, must(os.ReadFile(file("ca.crt"))), 0o600))
		waitUntil(t, func() bool { return lease(client) == nil })
	})
}

func TestClientFailsOverToADiscoveredMember(t *testing.T) {
	voter, _, _ := clusterWithPhotos(t)
	learner, kill := startNode(t, "--join", "http://"+voter)
	client := open(t, New, Config{URLs: []string{learner}})
	waitUntil(t, func() bool {
		client.caller.topology.repeatCheck()
		must(client.Lease(background, "photos", 1))
		return len(client.caller.topology.nodes.known()) == 2
	})
	kill()
	must(client.Lease(background, "photos", 1))
}

func TestTwoClustersInOneList(t *testing.T) {
	one, _, kill := clusterWithPhotos(t)
	other, otherID, _ := clusterWithPhotos(t)
	urls := []string{one, other}
	pinned := open(t, New, Config{URLs: urls, ClusterID: strings.ToUpper(otherID)})
	equal(t, must(pinned.Lease(background, "photos", 1)).Cluster, otherID)
	fails(t, errorOf(open(t, New, Config{URLs: urls[:1], ClusterID: otherID}).Lease(background, "photos", 1)), ErrFenced)

	unpinned := open(t, New, Config{URLs: urls})
	fails(t, errorOf(must(unpinned.Sequence("photos")).Next(background)), ErrFenced)
	fails(t, errorOf(unpinned.Lease(background, "photos", 1)), ErrFenced)
	kill()
	equal(t, must(unpinned.Lease(background, "photos", 1)).Cluster, otherID)
}

func TestFakeAndRealClusterAgree(t *testing.T) {
	address, _ := startNode(t)
	for _, client := range []*Client{open(t, New, Config{URLs: []string{address}}), open(t, new(FakeCluster).NewClient, Config{})} {
		code := func(err error) string { return fails(t, err, ErrRefused).Code }
		create := func(name string, settings ...Setting) error {
			return client.CreateSequence(background, name, settings...)
		}
		equal(t, code(errorOf(client.Lease(background, "photos", 1))), "unknown_sequence")
		equal(t, code(create("photos", Start(5), MaxValue(4))), "invalid_body")
		settings := []Setting{Start(10), Increment(5), MaxValue(34), MaxLease(3), Cache(0)}
		succeed(create("photos", settings...))
		succeed(create("photos", settings...))
		equal(t, code(create("photos")), "sequence_exists")
		equal(t, code(errorOf(client.Lease(background, "photos", 4))), "invalid_count")
		equal(t, must(client.LeaseWithKey(background, "photos", 3, "a")).Last, 20)
		equal(t, must(client.LeaseWithKey(background, "photos", 3, "a")).Last, 20)
		equal(t, code(errorOf(client.LeaseWithKey(background, "photos", 2, "a"))), "key_reused")
		equal(t, code(errorOf(client.Lease(background, "photos", 3))), "exhausted")
		equal(t, must(must(client.Sequence("photos")).NextBatch(background, 2)), []int64{25, 30})

		succeed(create("all", Start(0), MaxValue(math.MaxUint64), MaxLease(3)))
		equal(t, must(must(client.Sequence("all")).Next(background)), 0)

		for _, layout := range []string{"", "unix", "0:23", "0:18x"} {
			equal(t, code(create("invalid", Time(layout))), "invalid_body")
		}
		for name, layout := range map[string]struct{ sinceMS, shift int64 }{
			"js": {1735689600000, 12}, "snowflake": {1288834974657, 22}, "tso": {0, 18}, "1420070400000:22": {1420070400000, 22},
		} {
			before := time.Now().UnixMilli()
			succeed(create(name, Time(name)))
			succeed(create(name, Time(name)))
			equal(t, code(create(name)), "sequence_exists")
			leasedAt := must(must(client.Sequence(name)).Next(background))>>layout.shift + layout.sinceMS
			equal(t, clamp(leasedAt, before-1000, time.Now().UnixMilli()+1000), leasedAt)
		}
	}
}
