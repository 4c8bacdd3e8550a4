package highwater

import (
	"context"
	"crypto/x509"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
)

const (
	readBytesMax = 1 << 20
	// base64BytesMin is the length from which a part of a path may be a secret in base64.
	base64BytesMin = 24
)

type fileKind string

const (
	tokenKind fileKind = "token file"
	caKind    fileKind = "CA file"
)

var (
	secretPattern = regexp.MustCompile(`^[!-~]+$`)
	// tokenPattern matches a generated token, or enough of it to guess the rest.
	tokenPattern = regexp.MustCompile(`hwt_[0-9A-Za-z]{32,}`)
	// unlikePathPattern matches a character that is rare in paths, or one long word.
	unlikePathPattern = regexp.MustCompile(`[^\w ./@~[:^ascii:]-]|[^/.]{32}`)
	// base64Pattern matches text that has capitals and no dot.
	base64Pattern = regexp.MustCompile(`^[^.]*[A-Z][^.]*$`)
)

// reloadable is a value from a file that may be replaced while the client runs. Once a read has
// succeeded, no other blocks its caller, because a file on a network volume can hang.
type reloadable[T any] struct {
	read  func() (T, *Error)
	value atomic.Pointer[T]

	mu sync.Mutex
	// reading is the latest read in the background, or nil.
	reading *task
}

func load[T any](read func() (T, *Error)) (*reloadable[T], *Error) {
	loaded := &reloadable[T]{read: read}
	return loaded, loaded.readFirst()
}

// readFirst reads the file in the calling goroutine, unless a read has succeeded.
func (r *reloadable[T]) readFirst() *Error {
	if r.value.Load() != nil {
		return nil
	}
	value, err := r.read()
	if err == nil {
		r.value.Store(&value)
	}
	return err
}

func (r *reloadable[T]) current() T { return *r.value.Load() }

// startRead returns the read in flight, and starts one if necessary. A read that fails keeps the
// last valid value, because the file may be in the middle of a replacement.
func (r *reloadable[T]) startRead() task {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.reading == nil || r.reading.isDone() {
		reading := newTask()
		r.reading = &reading
		go func() {
			defer close(reading.done)
			if value, err := r.read(); err == nil {
				r.value.Store(&value)
			}
		}()
	}
	return *r.reading
}

// reload waits until the value is no longer outdated, or is known to be the file's latest. It
// returns false if the context ends first.
func (r *reloadable[T]) reload(ctx context.Context, isOutdated func(T) bool) bool {
	// The first read may have been in flight already, and may have missed the replacement.
	for reads := 0; reads < 2 && isOutdated(r.current()); reads++ {
		if !r.startRead().await(ctx) {
			return false
		}
	}
	return true
}

// readToken returns the configured secret, or "" if there is none.
func readToken(secret, path string) (string, *Error) {
	source := "Token"
	switch {
	case secret == "" && path == "":
		return "", nil
	case secret != "" && path != "":
		return "", newError(ErrInvalid, "set either Token or TokenFile, not both")
	case path != "":
		content, info, err := readSmallFile(path)
		if err != nil {
			return "", unreadable(tokenKind, path, err)
		}
		if !isPrivate(info) {
			const hint = "run chmod 600 on it, make this process's user its owner, and rotate the token"
			return "", newError(ErrInvalid, "%s is accessible to other users; %s", path, hint)
		}
		secret = string(content)
		source = path
	}
	if secret = strings.TrimSpace(secret); !secretPattern.MatchString(secret) {
		// The error omits the value, which may be a secret.
		return "", newError(ErrInvalid, "%s does not contain a token; expected one line of visible ASCII characters", source)
	}
	return secret, nil
}

// readRoots returns the CA certificates in a file. Without a file, nil selects the system's.
func readRoots(path string) (*x509.CertPool, *Error) {
	if path == "" {
		return nil, nil
	}
	content, _, err := readSmallFile(path)
	if err != nil {
		return nil, unreadable(caKind, path, err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(content) {
		return nil, newError(ErrInvalid, "%s contains no PEM certificate; use the cluster's ca.crt", path)
	}
	return roots, nil
}

// isPrintable reports whether an error may repeat a path. The value may be a secret instead.
func isPrintable(kind fileKind, path string) bool {
	exists := func(name string) bool { _, err := os.Stat(name); return err == nil }
	if exists(path) {
		return true
	}
	const separators = "/" + string(filepath.Separator)
	parent, _ := filepath.Split(path)
	// The root does not count, because base64 can start with a slash.
	isRoot := func(name string) bool { return strings.Trim(name[len(filepath.VolumeName(name)):], separators) == "" }
	directory := parent
	for !isRoot(directory) && !exists(directory) {
		directory, _ = filepath.Split(strings.TrimRight(directory, separators))
	}
	if !isRoot(directory) && directory == parent {
		return true
	}
	if isRoot(directory) && kind == tokenKind {
		return false
	}
	// A secret can contain slashes, so it may look like missing directories.
	missing := filepath.ToSlash(path[len(directory):])
	isBase64 := len(missing) >= base64BytesMin && base64Pattern.MatchString(missing)
	return !isBase64 && !unlikePathPattern.MatchString(missing)
}

// unreadable describes a failed read.
func unreadable(kind fileKind, path string, err error) *Error {
	shown := "<not shown: may be a secret instead of a path>"
	if isPrintable(kind, path) {
		shown = tokenPattern.ReplaceAllString(path, "hwt_***")
	}
	// The system's error repeats the path.
	if pathError := (*fs.PathError)(nil); errors.As(err, &pathError) {
		pathError.Path = shown
	}
	return newError(ErrInvalid, "cannot read the %s %s: %v", kind, shown, err).causedBy(err)
}

func readSmallFile(path string) ([]byte, fs.FileInfo, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, nil, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, nil, err
	}
	content, err := readLimited(file)
	return content, info, err
}

func readLimited(source io.Reader) ([]byte, error) {
	content, err := io.ReadAll(io.LimitReader(source, readBytesMax+1))
	if len(content) > readBytesMax {
		return nil, errors.New("it exceeds 1 MiB")
	}
	return content, err
}
