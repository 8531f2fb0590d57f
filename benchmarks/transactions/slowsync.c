/* A preloaded library that counts every flush of a process and delays it.
 *
 * SLOWSYNC names a file with two 64-bit numbers: the flush count, and the delay per flush in microseconds. The
 * benchmark reads and writes them while the process runs. If SLOWSYNC is not set, the library does nothing.
 *
 * A flush is fsync, fdatasync, sync_file_range, syncfs or msync(MS_SYNC). Writes to files opened with O_SYNC or O_DSYNC
 * are not intercepted, so run PostgreSQL with wal_sync_method=fdatasync and MariaDB with innodb_flush_method=fsync, and
 * check that the count increases. io_setup(2) is made to fail, so that Quorate's store calls fdatasync in a thread
 * instead of using kernel AIO, which this library cannot delay.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile uint64_t *shared;

__attribute__((constructor)) static void begin(void)
{
    const char *path = getenv("SLOWSYNC");
    if (path == nullptr)
        return;
    int fd = open(path, O_RDWR | O_CLOEXEC);
    if (fd < 0)
        return;
    void *at = mmap(nullptr, 2 * sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    close(fd);
    if (at != MAP_FAILED)
        shared = at;
}

static void *next(const char *name)
{
    return dlsym(RTLD_NEXT, name);
}

static void flush_begins(void)
{
    if (shared == nullptr)
        return;
    __atomic_fetch_add(&shared[0], 1, __ATOMIC_RELAXED);
    uint64_t us = shared[1];
    struct timespec left = {(time_t)(us / 1000000), (long)(us % 1000000) * 1000};
    while (us && nanosleep(&left, &left) != 0 && errno == EINTR)
        ;
}

int fsync(int fd)
{
    static int (*genuine)(int);
    if (genuine == nullptr)
        genuine = (int (*)(int))next("fsync");
    flush_begins();
    return genuine(fd);
}

int fdatasync(int fd)
{
    static int (*genuine)(int);
    if (genuine == nullptr)
        genuine = (int (*)(int))next("fdatasync");
    flush_begins();
    return genuine(fd);
}

int syncfs(int fd)
{
    static int (*genuine)(int);
    if (genuine == nullptr)
        genuine = (int (*)(int))next("syncfs");
    flush_begins();
    return genuine(fd);
}

int sync_file_range(int fd, off64_t offset, off64_t size, unsigned int flags)
{
    static int (*genuine)(int, off64_t, off64_t, unsigned int);
    if (genuine == nullptr)
        genuine = (int (*)(int, off64_t, off64_t, unsigned int))next("sync_file_range");
    /* Only starting writeback is not a flush, because the caller does not wait. */
    if (flags & (SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WAIT_AFTER))
        flush_begins();
    return genuine(fd, offset, size, flags);
}

int msync(void *at, size_t size, int flags)
{
    static int (*genuine)(void *, size_t, int);
    if (genuine == nullptr)
        genuine = (int (*)(void *, size_t, int))next("msync");
    if (flags & MS_SYNC)
        flush_begins();
    return genuine(at, size, flags);
}

long syscall(long number, ...)
{
    static long (*genuine)(long, ...);
    va_list list;
    long words[6];
    if (genuine == nullptr)
        genuine = (long (*)(long, ...))next("syscall");
    if (number == SYS_io_setup && shared != nullptr) {
        errno = ENOSYS;
        return -1;
    }
    va_start(list, number);
    for (int index = 0; index < 6; index++)
        words[index] = va_arg(list, long);
    va_end(list);
    return genuine(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
