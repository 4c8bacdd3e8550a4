/*
 * Records a process's operations on the files below one directory, in order: every creation, write,
 * truncation, rename, removal and fsync. tests/powercut replays the trace to build the disk images
 * that a power cut could leave.
 *
 *   LD_PRELOAD      This library.
 *   RECORDER_ROOT   The directory, as an absolute path without symbolic links. It must not be "/".
 *   RECORDER_TRACE  The file to which records are appended. It must be outside the root.
 *
 * Guarantees:
 *
 *   - One lock covers an operation and its record, so the records are in the order of the
 *     operations.
 *   - A record's timestamp (CLOCK_MONOTONIC) is taken under that lock, before the operation. A
 *     response that a client received earlier cannot depend on that operation or a later one.
 *   - An fsync has one record before it starts and another after it succeeds. At the second record,
 *     only the writes before the first are durable. A failed fsync has no second record.
 *   - sync_file_range is not recorded, because it makes nothing durable.
 *   - An unsupported call aborts the process with a message on standard error. The library cannot
 *     intercept a system call that bypasses libc. `replayed_trace_matches_the_real_directory`
 *     detects those.
 *   - SIGUSR2 kills the process like SIGKILL, but between two operations, so the trace is exact.
 *
 * A descriptor that is opened with O_DIRECTORY is used for listing and is not tracked, because
 * closedir closes it without calling this library.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

/* ---- Trace format. A record is a 32-byte little-endian header, followed by its payload. ---- */

enum kind {
    START = 1,            /* The process starts. */
    OPEN = 2,             /* An existing file or directory is opened. Payload: the path. */
    CREATE = 3,           /* A file is created and opened. Payload: the path. */
    MAKE_DIRECTORY = 4,   /* Payload: the path. */
    WRITE = 5,            /* Number: the offset. Payload: the bytes. */
    TRUNCATE = 6,         /* Number: the new length. */
    RENAME = 7,           /* Payload: the old path, a zero byte and the new path. */
    REMOVE = 8,           /* Payload: the path. */
    REMOVE_DIRECTORY = 9, /* Payload: the path. */
    SYNC_BEGIN = 10,      /* An fsync starts. Number: its id. */
    DATA_SYNC_BEGIN = 11, /* An fdatasync starts. Number: its id. */
    SYNC_END = 12,        /* An fsync or fdatasync has succeeded. Number: its id. */
};

struct header {
    uint32_t kind;
    uint32_t length; /* The length of the payload. */
    uint64_t at_ns;
    uint64_t file; /* The file's inode number. */
    uint64_t number;
};

/* The number of descriptors that can be tracked. A node opens its files long before it has this
 * many connections. */
#define DESCRIPTORS 4096
/* The lowest descriptor for the trace file. It leaves the low numbers to the program. */
#define TRACE_DESCRIPTOR_MIN 900

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static int trace = -1; /* -1 if recording is disabled. */
static const char *root;
static size_t root_length;
static uint64_t syncs;
static volatile sig_atomic_t ending;

static _Atomic uint64_t inode_of[DESCRIPTORS]; /* 0 if the file is not below the root. */
static _Atomic int appends[DESCRIPTORS];       /* Whether it was opened with O_APPEND. */

static void refuse(const char *what) {
    char line[256];
    int length = snprintf(line, sizeof line, "recorder: %s\n", what);
    syscall(SYS_write, 2, line, length);
    abort();
}

/* Kills the process. The caller must hold the lock, so that no operation is in progress. */
static void end_process(void) {
    syscall(SYS_kill, getpid(), SIGKILL);
    for (;;)
        pause();
}

static void enter(void) {
    pthread_mutex_lock(&lock);
}

static void leave(void) {
    pthread_mutex_unlock(&lock);
    if (ending) {
        pthread_mutex_lock(&lock);
        end_process();
    }
}

/* Kills the process if the lock is free. Otherwise the thread that holds the lock, which may be this
 * one, kills the process in `leave`. */
static void on_end_signal(int signal) {
    (void)signal;
    ending = 1;
    if (pthread_mutex_trylock(&lock) == 0)
        end_process();
}

static uint64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec;
}

static void append_record(enum kind kind, uint64_t at_ns, uint64_t file, uint64_t number, const void *payload, size_t length) {
    struct header header = {kind, (uint32_t)length, at_ns, file, number};
    struct iovec parts[2] = {{&header, sizeof header}, {(void *)payload, length}};
    ssize_t written = syscall(SYS_writev, trace, parts, 2);
    if (written != (ssize_t)(sizeof header + length))
        refuse("the trace cannot be written");
}

__attribute__((constructor)) static void start(void) {
    root = getenv("RECORDER_ROOT");
    const char *path = getenv("RECORDER_TRACE");
    if (!root || !path)
        return;
    root_length = strlen(root);
    int low = syscall(SYS_openat, AT_FDCWD, path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
    trace = syscall(SYS_fcntl, low, F_DUPFD_CLOEXEC, TRACE_DESCRIPTOR_MIN);
    if (low < 0 || trace < 0)
        refuse("the trace cannot be opened");
    syscall(SYS_close, low);
    struct sigaction action = {.sa_handler = on_end_signal, .sa_flags = SA_RESTART};
    sigaction(SIGUSR2, &action, NULL);
    append_record(START, now_ns(), 0, 0, NULL, 0);
}

/* ---- Selecting the calls on files below the root. ---- */

static uint64_t inode_at(int descriptor) {
    if (trace < 0 || descriptor < 0 || DESCRIPTORS <= descriptor)
        return 0;
    return inode_of[descriptor];
}

/* Resolves a path that may be relative to an open directory or to the working directory. */
static const char *full_path(int directory, const char *path, char buffer[PATH_MAX]) {
    if (path[0] == '/')
        return path;
    char link[64];
    if (directory == AT_FDCWD)
        snprintf(link, sizeof link, "/proc/self/cwd");
    else
        snprintf(link, sizeof link, "/proc/self/fd/%d", directory);
    ssize_t length = syscall(SYS_readlink, link, buffer, PATH_MAX - 1);
    if (length < 0 || PATH_MAX <= (size_t)length + 1 + strlen(path))
        return path;
    buffer[length] = '/';
    strcpy(buffer + length + 1, path);
    return buffer;
}

static int is_below_root(const char *path) {
    if (trace < 0 || strncmp(path, root, root_length) != 0 || (path[root_length] != 0 && path[root_length] != '/'))
        return 0;
    /* The same file must not have two names in the trace. */
    if (strstr(path + root_length, "/..") || strstr(path + root_length, "//"))
        refuse("a path that is not in its shortest form below the root");
    return 1;
}

/* ---- Opening and closing. ---- */

static int open_recorded(const char *path, int flags, mode_t mode) {
    if ((flags & O_TMPFILE) == O_TMPFILE)
        refuse("O_TMPFILE below the root");
    enter();
    uint64_t at_ns = now_ns();
    struct stat before, after;
    int existed = syscall(SYS_newfstatat, AT_FDCWD, path, &before, 0) == 0;
    int descriptor = syscall(SYS_openat, AT_FDCWD, path, flags, mode);
    int error = errno;
    if (0 <= descriptor) {
        if (DESCRIPTORS <= descriptor)
            refuse("a descriptor beyond those that are followed");
        syscall(SYS_fstat, descriptor, &after);
        inode_of[descriptor] = after.st_ino;
        appends[descriptor] = (flags & O_APPEND) != 0;
        append_record(existed ? OPEN : CREATE, at_ns, after.st_ino, 0, path, strlen(path));
        if (existed && (flags & O_TRUNC) && before.st_size != 0)
            append_record(TRUNCATE, at_ns, after.st_ino, 0, NULL, 0);
    }
    leave();
    errno = error;
    return descriptor;
}

static int open_any(int directory, const char *path, int flags, mode_t mode) {
    char buffer[PATH_MAX];
    const char *full = full_path(directory, path, buffer);
    if (!is_below_root(full) || ((flags & O_DIRECTORY) && (flags & O_TMPFILE) != O_TMPFILE))
        return syscall(SYS_openat, directory, path, flags, mode);
    return open_recorded(full, flags, mode);
}

#define WITH_MODE(call)              \
    va_list rest;                    \
    va_start(rest, flags);           \
    mode_t mode = va_arg(rest, int); \
    va_end(rest);                    \
    return call

int open(const char *path, int flags, ...) { WITH_MODE(open_any(AT_FDCWD, path, flags, mode)); }
int open64(const char *path, int flags, ...) { WITH_MODE(open_any(AT_FDCWD, path, flags, mode)); }
int openat(int directory, const char *path, int flags, ...) { WITH_MODE(open_any(directory, path, flags, mode)); }
int openat64(int directory, const char *path, int flags, ...) { WITH_MODE(open_any(directory, path, flags, mode)); }

int close(int descriptor) {
    /* Stop tracking it first, because another thread may reuse the number after the close. */
    if (inode_at(descriptor))
        inode_of[descriptor] = 0;
    return syscall(SYS_close, descriptor);
}

/* ---- Writes and truncations. ---- */

static ssize_t write_recorded(int descriptor, uint64_t inode, const void *bytes, size_t length, off_t offset) {
    enter();
    uint64_t at_ns = now_ns();
    ssize_t written;
    if (offset < 0) { /* Write at the descriptor's current position. */
        struct stat status;
        syscall(SYS_fstat, descriptor, &status);
        offset = appends[descriptor] ? status.st_size : syscall(SYS_lseek, descriptor, 0, SEEK_CUR);
        written = syscall(SYS_write, descriptor, bytes, length);
    } else {
        written = syscall(SYS_pwrite64, descriptor, bytes, length, offset);
    }
    int error = errno;
    if (0 < written)
        append_record(WRITE, at_ns, inode, offset, bytes, written);
    leave();
    errno = error;
    return written;
}

ssize_t write(int descriptor, const void *bytes, size_t length) {
    uint64_t inode = inode_at(descriptor);
    if (!inode)
        return syscall(SYS_write, descriptor, bytes, length);
    return write_recorded(descriptor, inode, bytes, length, -1);
}

static ssize_t pwrite_any(int descriptor, const void *bytes, size_t length, off_t offset) {
    uint64_t inode = inode_at(descriptor);
    if (!inode || offset < 0)
        return syscall(SYS_pwrite64, descriptor, bytes, length, offset);
    return write_recorded(descriptor, inode, bytes, length, offset);
}

ssize_t pwrite(int descriptor, const void *bytes, size_t length, off_t offset) {
    return pwrite_any(descriptor, bytes, length, offset);
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t length, off64_t offset) {
    return pwrite_any(descriptor, bytes, length, offset);
}

static int truncate_any(int descriptor, off_t length) {
    uint64_t inode = inode_at(descriptor);
    if (!inode)
        return syscall(SYS_ftruncate, descriptor, length);
    enter();
    uint64_t at_ns = now_ns();
    int result = syscall(SYS_ftruncate, descriptor, length);
    int error = errno;
    if (result == 0)
        append_record(TRUNCATE, at_ns, inode, length, NULL, 0);
    leave();
    errno = error;
    return result;
}

int ftruncate(int descriptor, off_t length) { return truncate_any(descriptor, length); }
int ftruncate64(int descriptor, off64_t length) { return truncate_any(descriptor, length); }

/* ---- Directory entries. ---- */

int rename(const char *from, const char *to) {
    char from_buffer[PATH_MAX], to_buffer[PATH_MAX];
    const char *full_from = full_path(AT_FDCWD, from, from_buffer);
    const char *full_to = full_path(AT_FDCWD, to, to_buffer);
    if (!is_below_root(full_from) && !is_below_root(full_to))
        return syscall(SYS_rename, from, to);
    if (!is_below_root(full_from) || !is_below_root(full_to))
        refuse("a file is renamed across the root");
    char both[2 * PATH_MAX];
    size_t from_length = strlen(full_from), to_length = strlen(full_to);
    memcpy(both, full_from, from_length + 1);
    memcpy(both + from_length + 1, full_to, to_length);
    enter();
    uint64_t at_ns = now_ns();
    int result = syscall(SYS_rename, from, to);
    int error = errno;
    if (result == 0)
        append_record(RENAME, at_ns, 0, 0, both, from_length + 1 + to_length);
    leave();
    errno = error;
    return result;
}

static int remove_any(int directory, const char *path, int flags) {
    char buffer[PATH_MAX];
    const char *full = full_path(directory, path, buffer);
    if (!is_below_root(full))
        return syscall(SYS_unlinkat, directory, path, flags);
    enter();
    uint64_t at_ns = now_ns();
    int result = syscall(SYS_unlinkat, directory, path, flags);
    int error = errno;
    if (result == 0)
        append_record(flags & AT_REMOVEDIR ? REMOVE_DIRECTORY : REMOVE, at_ns, 0, 0, full, strlen(full));
    leave();
    errno = error;
    return result;
}

int unlink(const char *path) { return remove_any(AT_FDCWD, path, 0); }
int rmdir(const char *path) { return remove_any(AT_FDCWD, path, AT_REMOVEDIR); }
int unlinkat(int directory, const char *path, int flags) { return remove_any(directory, path, flags); }

int mkdir(const char *path, mode_t mode) {
    char buffer[PATH_MAX];
    const char *full = full_path(AT_FDCWD, path, buffer);
    if (!is_below_root(full))
        return syscall(SYS_mkdir, path, mode);
    enter();
    uint64_t at_ns = now_ns();
    int result = syscall(SYS_mkdir, path, mode);
    int error = errno;
    if (result == 0) {
        struct stat status;
        syscall(SYS_newfstatat, AT_FDCWD, full, &status, 0);
        append_record(MAKE_DIRECTORY, at_ns, status.st_ino, 0, full, strlen(full));
    }
    leave();
    errno = error;
    return result;
}

/* ---- Fsyncs. They run without the lock, so they may or may not cover concurrent writes. ---- */

static int sync_any(int descriptor, long call, enum kind kind) {
    uint64_t inode = inode_at(descriptor);
    if (!inode)
        return syscall(call, descriptor);
    enter();
    uint64_t number = ++syncs;
    append_record(kind, now_ns(), inode, number, NULL, 0);
    leave();
    int result = syscall(call, descriptor);
    int error = errno;
    if (result == 0) {
        enter();
        append_record(SYNC_END, now_ns(), inode, number, NULL, 0);
        leave();
    }
    errno = error;
    return result;
}

int fsync(int descriptor) { return sync_any(descriptor, SYS_fsync, SYNC_BEGIN); }
int fdatasync(int descriptor) { return sync_any(descriptor, SYS_fdatasync, DATA_SYNC_BEGIN); }

/* ---- Unsupported calls. They abort the process if they affect a file below the root. ---- */

#define REFUSED_ON(descriptor, name)  \
    do {                              \
        if (inode_at(descriptor))     \
            refuse(name " below the root"); \
    } while (0)

ssize_t writev(int descriptor, const struct iovec *parts, int count) {
    REFUSED_ON(descriptor, "writev");
    return syscall(SYS_writev, descriptor, parts, count);
}

ssize_t pwritev(int descriptor, const struct iovec *parts, int count, off_t offset) {
    REFUSED_ON(descriptor, "pwritev");
    return syscall(SYS_pwritev, descriptor, parts, count, offset, 0L);
}

ssize_t pwritev64(int descriptor, const struct iovec *parts, int count, off64_t offset) {
    REFUSED_ON(descriptor, "pwritev");
    return syscall(SYS_pwritev, descriptor, parts, count, offset, 0L);
}

ssize_t copy_file_range(int from, off64_t *from_offset, int to, off64_t *to_offset, size_t length, unsigned flags) {
    REFUSED_ON(to, "copy_file_range");
    return syscall(SYS_copy_file_range, from, from_offset, to, to_offset, length, flags);
}

ssize_t sendfile64(int to, int from, off64_t *offset, size_t length) {
    REFUSED_ON(to, "sendfile");
    return syscall(SYS_sendfile, to, from, offset, length);
}

int fallocate64(int descriptor, int mode, off64_t offset, off64_t length) {
    REFUSED_ON(descriptor, "fallocate");
    return syscall(SYS_fallocate, descriptor, mode, offset, length);
}

int posix_fallocate64(int descriptor, off64_t offset, off64_t length) {
    REFUSED_ON(descriptor, "posix_fallocate");
    return syscall(SYS_fallocate, descriptor, 0, offset, length) == 0 ? 0 : errno;
}

void *mmap64(void *address, size_t length, int protection, int flags, int descriptor, off64_t offset) {
    if ((protection & PROT_WRITE) && (flags & MAP_SHARED))
        REFUSED_ON(descriptor, "a shared writable mmap");
    return (void *)syscall(SYS_mmap, address, length, protection, flags, descriptor, offset);
}

int fcntl64(int descriptor, int command, ...) {
    va_list rest;
    va_start(rest, command);
    long argument = va_arg(rest, long);
    va_end(rest);
    if (command == F_DUPFD || command == F_DUPFD_CLOEXEC)
        REFUSED_ON(descriptor, "a duplicated descriptor");
    return syscall(SYS_fcntl, descriptor, command, argument);
}

int fcntl(int descriptor, int command, ...) {
    va_list rest;
    va_start(rest, command);
    long argument = va_arg(rest, long);
    va_end(rest);
    if (command == F_DUPFD || command == F_DUPFD_CLOEXEC)
        REFUSED_ON(descriptor, "a duplicated descriptor");
    return syscall(SYS_fcntl, descriptor, command, argument);
}

int link(const char *from, const char *to) {
    if (is_below_root(to))
        refuse("link below the root");
    return syscall(SYS_link, from, to);
}
