// Preloaded into a node, to change what some of libc's functions do. See shim.rs.
//
// It resolves libc's functions in a constructor and allocates nothing, because the node's allocator reads the clock.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// Shared with the harness. `Word` in shim.rs has the same order.
static struct {
    _Atomic int64_t clock_offset_s, shifted_readings, skip_fsync, fail_one_sync_in, failed_syncs, source_address;
} *control;

static int (*libc_clock_gettime)(clockid_t, struct timespec *);

__attribute__((constructor)) static void load(void) {
    libc_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    const char *path = getenv("JEPSEN_SHIM");
    int file = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    void *mapped = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    close(file);
    control = mapped;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!control) return syscall(SYS_clock_gettime, clock, time);
    int result = libc_clock_gettime(clock, time);
    int64_t offset_s = control->clock_offset_s;
    if (result == 0 && offset_s != 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        time->tv_sec += offset_s;
        control->shifted_readings++;
    }
    return result;
}

int fsync(int file) { return control && control->skip_fsync ? 0 : syscall(SYS_fsync, file); }

int fdatasync(int file) {
    static _Atomic int64_t calls;
    int64_t one_in = control ? control->fail_one_sync_in : 0;
    if (one_in != 0 && (calls++ % one_in == 0 || control->failed_syncs == 0)) {
        control->failed_syncs++;
        errno = EIO;
        return -1;
    }
    return control && control->skip_fsync ? 0 : syscall(SYS_fdatasync, file);
}

int connect(int socket, __CONST_SOCKADDR_ARG address, socklen_t length) {
    const struct sockaddr *target = address.__sockaddr__;
    if (control && control->source_address != 0 && target->sa_family == AF_INET) {
        struct sockaddr_in source = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(control->source_address)};
        if (bind(socket, (struct sockaddr *)&source, sizeof source) != 0) return -1;
    }
    return syscall(SYS_connect, socket, target, length);
}
