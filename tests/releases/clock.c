// Adds CLOCK_OFFSET_S seconds to a process's wall clock, for LD_PRELOAD. libfaketime deadlocks with jemalloc.
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static time_t offset_s;

__attribute__((constructor)) static void load(void) {
    const char *text = getenv("CLOCK_OFFSET_S");
    if (!text) abort();
    offset_s = atoll(text);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int status = syscall(SYS_clock_gettime, clock, now);
    if (status == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += offset_s;
    return status;
}

// OpenSSL checks certificates with this one.
time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result) *result = now.tv_sec;
    return now.tv_sec;
}
