// Sets a process's wall clock three hours ahead, or HOURS, for LD_PRELOAD. libfaketime deadlocks with the nodes' jemalloc.
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#ifndef HOURS
#define HOURS 3
#endif

int clock_gettime(clockid_t clock, struct timespec *time) {
    int status = syscall(SYS_clock_gettime, clock, time);
    if (status == 0 && clock == CLOCK_REALTIME) time->tv_sec += HOURS * 3600;
    return status;
}
