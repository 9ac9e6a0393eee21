/* Gives a broker a faulty machine; loaded with LD_PRELOAD.
 *
 * MACHINE_FAULTS names a file with a `struct faults`, which machine.py changes while the broker runs. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

struct faults {
    /* Added to the wall clock. The monotonic clock stays right. */
    int64_t clock_seconds;
    /* Writes and syncs fail on this device, unless it is 0. */
    int64_t dead_device;
    /* A planted bug: from the start, the process holds so many bytes, and a thread of it never sleeps. */
    int64_t wasted_bytes;
    /* Each sync takes so much longer, and so does each read that has to reach the disk. */
    int64_t sync_ms;
    int64_t read_ms;
};

static struct faults none;
static volatile struct faults *faults = &none;

static void *waste(void *unused) {
    volatile char *held = malloc(faults->wasted_bytes);
    memset((char *)held, 1, faults->wasted_bytes);
    for (;;) held[0]++;
    return unused;
}

__attribute__((constructor)) static void begin(void) {
    void *shared = mmap(NULL, sizeof none, PROT_READ, MAP_SHARED, open(getenv("MACHINE_FAULTS"), O_RDONLY | O_CLOEXEC), 0);
    if (shared == MAP_FAILED) abort();
    faults = shared;
    pthread_t thread;
    if (faults->wasted_bytes) pthread_create(&thread, NULL, waste, NULL);
}

#define REAL(name) \
    static __typeof__(name) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #name)

int clock_gettime(clockid_t clock, struct timespec *time) {
    REAL(clock_gettime);
    int result = real(clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) time->tv_sec += faults->clock_seconds;
    return result;
}

static int is_dead(int fd) {
    struct stat file;
    if (!faults->dead_device || fstat(fd, &file) != 0 || (int64_t)file.st_dev != faults->dead_device) return 0;
    errno = EIO;
    return 1;
}

/* It ends early if the fault heals. */
static void wait_for(volatile int64_t *ms) {
    for (int64_t waited = 0; waited < *ms; waited += 10) usleep(1000 * (*ms - waited < 10 ? *ms % 10 : 10));
}

#define SYNC(name) \
    int name(int fd) { \
        REAL(name); \
        wait_for(&faults->sync_ms); \
        return is_dead(fd) ? -1 : real(fd); \
    }

SYNC(fsync)
SYNC(fdatasync)

ssize_t pread64(int fd, void *bytes, size_t len, off64_t at) {
    REAL(pread64);
    if (faults->read_ms && fcntl(fd, F_GETFL) & O_DIRECT) wait_for(&faults->read_ms);
    return real(fd, bytes, len, at);
}

#define FAILING(type, name, parameters, arguments) \
    type name parameters { \
        REAL(name); \
        return is_dead(fd) ? -1 : real arguments; \
    }

FAILING(ssize_t, write, (int fd, const void *bytes, size_t len), (fd, bytes, len))
FAILING(ssize_t, pwrite, (int fd, const void *bytes, size_t len, off_t at), (fd, bytes, len, at))
FAILING(ssize_t, pwrite64, (int fd, const void *bytes, size_t len, off64_t at), (fd, bytes, len, at))
FAILING(ssize_t, pwritev, (int fd, const struct iovec *parts, int count, off_t at), (fd, parts, count, at))
FAILING(ssize_t, pwritev64, (int fd, const struct iovec *parts, int count, off64_t at), (fd, parts, count, at))
