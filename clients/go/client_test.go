package highwater

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestMisplacedTokenOrPasswordIsNotShown(t *testing.T) {
	digits := strings.Repeat("hunter2", 7)
	token := "hwt_" + digits
	urls := []string{"https://node.invalid"}
	missing := fails(t, errorOf(New(Config{URLs: urls, TokenFile: "./worker.token"})), ErrInvalid, fs.ErrNotExist)
	equal(t, strings.Contains(missing.Error(), "./worker.token"), true)

	for _, config := range []Config{
		{URLs: urls, TokenFile: token}, {URLs: urls, CAFile: token}, {URLs: []string{urls[0] + "?token=" + token}},
		{URLs: urls, TokenFile: "./" + token}, {URLs: urls, TokenFile: digits},
		{URLs: urls, TokenFile: "/" + digits}, {URLs: urls, TokenFile: "a/" + digits},
		{URLs: []string{"http://app:" + digits, "a@node.invalid"}},
	} {
		for err := errorOf(New(config)); err != nil; err = errors.Unwrap(err) {
			equal(t, strings.Contains(err.Error(), digits), false)
		}
		fails(t, errorOf(New(config)), ErrInvalid)
	}
}

func TestMissingFileIsNamedUnlessItsPathMayBeASecret(t *testing.T) {
	urls := []string{"https://node.invalid"}
	replacer := strings.NewReplacer("BASE64", "Zm9vYmFyMDEyMzQ1/Njc4OWFiY2RlZmdoaWprbG1ub3A", "DIR", t.TempDir())
	for _, each := range []struct {
		form                    string
		isTokenShown, isCAShown bool
	}{
		{"DIR/worker.token", true, true},
		{"./worker.token", true, true},
		{"DIR/no-mount/highwater/production/worker-token", true, true},
		{"./no-mount/rootCA.pem", true, true},
		{"no-mount/ca.crt", false, true},
		{"missing.crt", false, true},
		{"/no-mount/ca.crt", false, true},
		{"BASE64", false, false},
		{"/2RPEsV0mn69M1lagOfZV026PSVbtZHT", false, false},
		{"./BASE64", false, false},
		{"DIR/BASE64", false, false},
		{"./c2Vj/cmV0+w==", false, false},
		{"DIR/no-mount/0123456789abcdef0123456789abcdef", false, false},
		{"-----BEGIN PRIVATE KEY-----\nBASE64\n-----END PRIVATE KEY-----", false, false},
	} {
		path := replacer.Replace(each.form)
		isShown := func(config Config) bool {
			err := fails(t, errorOf(New(config)), ErrInvalid, fs.ErrNotExist)
			return strings.Contains(err.Error(), path[len(path)-8:])
		}
		shown := []any{each.form, isShown(Config{URLs: urls, TokenFile: path}), isShown(Config{URLs: urls, CAFile: path})}
		equal(t, shown, []any{each.form, each.isTokenShown, each.isCAShown})
	}
}

func TestInvalidConfigurationIsRejectedWithoutShowingSecrets(t *testing.T) {
	configs := []Config{
		{Timeout: 5}, {Timeout: time.Hour}, {ClusterID: "a"}, {RangeMin: -1}, {RangeMin: 5, RangeMax: 4},
		{Token: "hunter2\nmore"}, {Token: "hunter2", TokenFile: "b"}, {TokenFile: writeFile(t, "hunter2", 0o644)},
		{TokenFile: writeFile(t, "\n", 0o600)}, {URLs: []string{"https://node"}, CAFile: writeFile(t, "text", 0o600)},
	}
	for _, url := range []string{
		"", "7101", "ftp://node", "http://", "http://a:hunter2@node", "node:0", "node:65536", "node/path",
		"http://node/v1", "http://node?a", "http://a,http://b", "http:/node",
	} {
		configs = append(configs, Config{URLs: []string{url}})
	}
	for _, config := range configs {
		equal(t, strings.Contains(fails(t, errorOf(New(config)), ErrInvalid).Error(), "hunter2"), false)
	}
	fails(t, errorOf(New(Config{TokenFile: filepath.Join(t.TempDir(), "missing")})), ErrInvalid, fs.ErrNotExist)
}

func TestURLsFromTheEnvironmentAreNormalized(t *testing.T) {
	t.Setenv("HIGHWATER_URL", "node:1, HTTP://Node:1/,https://[::1]:2/Proxy/,")
	equal(t, open(t, New, Config{}).caller.topology.nodes.known(), []string{"http://node:1", "https://[::1]:2/Proxy"})
}

func TestInvalidArgumentsLeaseNothing(t *testing.T) {
	fake, client, photos := fakePhotos(t, Config{})
	for _, err := range []error{
		errorOf(client.Sequence("a/b")), errorOf(client.SequenceWith("photos", SequenceOptions{RangeMin: 5, RangeMax: 5})),
		errorOf(client.Lease(background, "../photos", 1)), errorOf(client.Lease(background, "photos", 0)),
		errorOf(client.LeaseWithKey(background, "photos", 1, "")), client.CreateSequence(background, ""),
		errorOf(photos.NextBatch(background, -1)), errorOf(photos.NextBatch(background, batchMax+1)),
	} {
		fails(t, err, ErrInvalid)
	}
	equal(t, fake.Leases(), 0)
}

func TestFaultsOfTheFakeGiveTheirOutcome(t *testing.T) {
	for fault, kind := range map[Fault]error{
		FaultUnreachable: ErrUnavailable, FaultResponsesLost: ErrUnknownOutcome, FaultHang: ErrUnknownOutcome,
	} {
		fake, client, _ := fakePhotos(t, Config{})
		fake.SetFault(fault)
		// On a busy machine, a call may time out before its first attempt.
		waitUntil(t, func() bool {
			ctx, cancel := context.WithTimeout(background, 100*time.Millisecond)
			defer cancel()
			err := fails(t, errorOf(client.LeaseWithKey(ctx, "photos", 5, "key")), context.DeadlineExceeded)
			return strings.Contains(err.Error(), "injected") && fails(t, err, kind) != nil
		})
		equal(t, fake.Leases() == 1, fault == FaultResponsesLost)
		fake.SetFault(FaultNone)
		equal(t, must(client.LeaseWithKey(background, "photos", 5, "key")).First, 1)
		equal(t, fake.Leases(), 1)
	}
}

// net/http would resend this request by itself, because it fails on a reused connection.
func TestRejectionAfterALostResponseHasAnUnknownOutcome(t *testing.T) {
	client, _, leases := heldPhotos(t, Config{})
	lease := start(func() (Grant, error) { return client.Lease(background, "photos", 1) })
	lost := receive(t, leases)
	lost.respond <- func(http.ResponseWriter) { panic(http.ErrAbortHandler) }
	retry := receive(t, leases)
	retry.reject("retired")

	equal(t, fails(t, errorOf(lease()), ErrUnknownOutcome).Code, "retired")
	equal(t, retry.key, lost.key)
}

func TestRedirectIsNotFollowed(t *testing.T) {
	var attempts atomic.Int32
	node := scriptedNode(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/elsewhere" {
			writeGrant(w, 1, 1)
		} else if attempts.Add(1) == 1 {
			http.Redirect(w, r, "/elsewhere", http.StatusSeeOther)
		} else {
			writeRejection(w, "denied")
		}
	})
	fails(t, errorOf(open(t, New, Config{URLs: []string{node}}).Lease(background, "photos", 1)), ErrRefused)
}

func TestInconsistentGrantHasAnUnknownOutcome(t *testing.T) {
	for _, fields := range []string{
		`"sequence":"albums","first":1,"last":3,"count":3,"increment":1`,
		`"sequence":"photos","first":1,"last":2,"count":2,"increment":1`,
		`"sequence":"photos","first":1,"last":4,"count":3,"increment":1`,
		`"sequence":"photos","first":1,"last":1,"count":3,"increment":0`,
		`"sequence":"photos","first":1,"last":1,"count":3,"increment":"9223372036854775808"`,
		`"sequence":"photos","first":"18446744073709551615","last":1,"count":3,"increment":1`,
		`"sequence":"photos","first":-1,"last":1,"count":3,"increment":1`,
		`"sequence":"photos","last":2,"count":3,"increment":1`,
	} {
		body := fmt.Sprintf(`{"cluster":"a","epoch":1,%s}`, fields)
		node := scriptedNode(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, body) })
		fails(t, errorOf(open(t, New, Config{URLs: []string{node}}).Lease(background, "photos", 3)), ErrUnknownOutcome)
	}
}

func TestOnlyANewSequenceDropsTheBuffer(t *testing.T) {
	client, photos, requests := heldPhotos(t, Config{})
	create := func(status int) {
		created := start(func() (any, error) { return nil, client.CreateSequence(background, "photos") })
		receive(t, requests).respond <- func(w http.ResponseWriter) {
			w.WriteHeader(status)
			fmt.Fprint(w, "{}")
		}
		must(created())
	}
	first := startBatch(background, photos, 1)
	receive(t, requests).grant(1, 10)
	must(first())

	create(http.StatusOK)
	equal(t, must(photos.Next(background)), 2)
	create(http.StatusCreated)
	equal(t, errorOf(photos.NextBatch(canceled(), 1)) != nil, true)
}

func TestVariablePinsARealClientWithoutAClusterID(t *testing.T) {
	t.Setenv("HIGHWATER_CLUSTER_ID", strings.Repeat("b", 32))
	node := scriptedNode(t, func(w http.ResponseWriter, _ *http.Request) { writeGrant(w, 1, 1) })
	err := errorOf(open(t, New, Config{URLs: []string{node}}).Lease(background, "photos", 1))
	equal(t, strings.Contains(fails(t, err, ErrFenced).Error(), "#fenced-refills"), true)
	equal(t, open(t, New, Config{ClusterID: FakeClusterID}).fence.pinned, FakeClusterID)
	succeed(open(t, new(FakeCluster).NewClient, Config{}).CreateSequence(background, "photos"))
}

func TestSequenceThatDisappearedIsAttributedToAnotherCluster(t *testing.T) {
	fake, client, _ := fakePhotos(t, Config{})
	must(client.Lease(background, "photos", 1))
	fake.sequences = nil
	for name, existed := range map[string]bool{"photos": true, "albums": false} {
		err := fails(t, errorOf(client.Lease(background, name, 1)), ErrRefused)
		equal(t, strings.Contains(err.Error(), "another cluster"), existed)
	}
}

func canceled() context.Context {
	ctx, cancel := context.WithCancel(background)
	cancel()
	return ctx
}
