/*
 * When it is preloaded into a server whose files are in memory, this library replaces each fsync
 * with a sleep of FSYNC_NS nanoseconds. It intercepts no other call, so it does not slow the server.
 */
#include <errno.h>
#include <time.h>

int fsync(int fd) {
    (void)fd;
    struct timespec left = {0, FSYNC_NS};
    while (nanosleep(&left, &left) != 0 && errno == EINTR) {}
    return 0;
}

int fdatasync(int fd) {
    return fsync(fd);
}
