/*
 * Injects disk faults. When it is preloaded into a node, this library intercepts writes and fsyncs,
 * and makes them fail, block or take longer. `highwater chaos` and the tests compile it.
 *
 * FAULTS_CONTROL names the control file. While that file does not exist, no fault is injected. It
 * describes a fault in one line:
 *
 *     CALL PATH NTH ACTION DELAY_MS
 *
 * CALL      A comma-separated list of write, pwrite, fsync, fdatasync, sync_file_range and
 *           pthread_create.
 * PATH      A substring of the path of the affected files. For pthread_create, the file is
 *           standard error.
 * NTH       The first matching call that is affected, counted from 1 since the control file was
 *           written.
 * ACTION    Positive: that call fails with this errno. The control file is renamed to
 *           FAULTS_CONTROL.hit, so no other call fails.
 *           Negative: that call and all later matching calls fail with the errno -ACTION, until the
 *           control file is removed.
 *           0: that call and all later matching calls block until the control file is removed.
 *           The last two actions create FAULTS_CONTROL.hit.
 * DELAY_MS  With a positive ACTION, the delay before the call fails. With ACTION 0, a nonzero value
 *           delays each call by this time instead of blocking it.
 *
 * FAULTS_TRACE optionally names a trace file. The library appends "CALL PATH" to it for every call
 * on a path below FAULTS_ROOT, and "failed PATH" before a call fails with a positive ACTION.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static pthread_mutex_t counting = PTHREAD_MUTEX_INITIALIZER;
static struct stat counted;
static long matches;

static void pause_ms(long ms) {
    struct timespec time = {ms / 1000, ms % 1000 * 1000000};
    nanosleep(&time, NULL);
}

/* Stores the path of a descriptor in `path`, or an empty string if it has none. */
static void path_of(int fd, char *path, size_t size) {
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, size - 1);
    path[length < 0 ? 0 : length] = 0;
}

static void trace(const char *call, const char *path) {
    const char *file = getenv("FAULTS_TRACE"), *root = getenv("FAULTS_ROOT");
    if (!file || !root || strncmp(path, root, strlen(root)) != 0) return;
    char line[4200];
    int length = snprintf(line, sizeof line, "%s %s\n", call, path);
    int fd = syscall(SYS_openat, AT_FDCWD, file, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
    if (fd < 0) return;
    syscall(SYS_write, fd, line, (size_t)length);
    syscall(SYS_close, fd);
}

/* Counts a matching call, and returns the count since the control file was written. */
static long number_of(const struct stat *control) {
    pthread_mutex_lock(&counting);
    if (control->st_ino != counted.st_ino || control->st_ctim.tv_sec != counted.st_ctim.tv_sec ||
        control->st_ctim.tv_nsec != counted.st_ctim.tv_nsec) {
        counted = *control;
        matches = 0;
    }
    long number = ++matches;
    pthread_mutex_unlock(&counting);
    return number;
}

/* Returns whether the comma-separated list contains the call. Modifies the list. */
static int is_one_of(const char *call, char *list) {
    char *rest = NULL;
    for (char *one = strtok_r(list, ",", &rest); one; one = strtok_r(NULL, ",", &rest))
        if (strcmp(one, call) == 0) return 1;
    return 0;
}

/* Applies the current fault to a call. Returns the errno that it must fail with, or 0. */
static int fault(const char *call, int fd) {
    const char *control = getenv("FAULTS_CONTROL");
    char path[4096];
    struct stat found;
    int is_there = control && stat(control, &found) == 0;
    if (!is_there && !getenv("FAULTS_TRACE")) return 0;
    path_of(fd, path, sizeof path);
    if (path[0] != '/') return 0;
    trace(call, path);
    if (!is_there) return 0;

    char line[4200] = "", wanted[64], part[4096];
    long nth, delay;
    int action;
    int file = syscall(SYS_openat, AT_FDCWD, control, O_RDONLY | O_CLOEXEC, 0);
    if (file < 0) return 0;
    ssize_t length = syscall(SYS_read, file, line, sizeof line - 1);
    syscall(SYS_close, file);
    if (length <= 0 || sscanf(line, "%63s %4095s %ld %d %ld", wanted, part, &nth, &action, &delay) != 5) return 0;
    if (!is_one_of(call, wanted) || !strstr(path, part)) return 0;

    long number = number_of(&found);
    char hit[4200];
    snprintf(hit, sizeof hit, "%s.hit", control);
    if (action <= 0) {
        if (number < nth) return 0;
        int made = syscall(SYS_openat, AT_FDCWD, hit, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
        if (0 <= made) syscall(SYS_close, made);
        if (action < 0) return -action;
        if (delay) pause_ms(delay);
        else while (stat(control, &found) == 0) pause_ms(5);
        return 0;
    }
    if (number != nth || rename(control, hit) != 0) return 0;
    trace("failed", path);
    pause_ms(delay);
    return action;
}

static int fails(const char *call, int fd) {
    int before = errno;
    int code = fault(call, fd);
    errno = code ? code : before;
    return code != 0;
}

ssize_t write(int fd, const void *bytes, size_t size) {
    return fails("write", fd) ? -1 : syscall(SYS_write, fd, bytes, size);
}

ssize_t pwrite64(int fd, const void *bytes, size_t size, off_t offset) {
    return fails("pwrite", fd) ? -1 : syscall(SYS_pwrite64, fd, bytes, size, offset);
}

ssize_t pwrite(int fd, const void *bytes, size_t size, off_t offset) {
    return pwrite64(fd, bytes, size, offset);
}

int fsync(int fd) {
    return fails("fsync", fd) ? -1 : syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    return fails("fdatasync", fd) ? -1 : syscall(SYS_fdatasync, fd);
}

int sync_file_range(int fd, off_t offset, off_t size, unsigned int flags) {
    return fails("sync_file_range", fd) ? -1 : syscall(SYS_sync_file_range, fd, offset, size, flags);
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*run)(void *), void *argument) {
    int (*create)(pthread_t *, const pthread_attr_t *, void *(*)(void *), void *) = dlsym(RTLD_NEXT, "pthread_create");
    /* Traces list only the calls on files. */
    if (!getenv("FAULTS_TRACE") && fails("pthread_create", STDERR_FILENO)) return errno;
    return create(thread, attributes, run, argument);
}
