// Preloaded into a machine's programs: adds the seconds in /etc/clock-offset to the wall clock. The file is mapped
// once, so a jump takes effect at once, and also in a process that may open no files.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static const volatile int64_t *offset;

__attribute__((constructor)) static void map_offset(void) {
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    int file = open("/etc/clock-offset", O_RDONLY | O_CLOEXEC);
    if (file < 0) return;
    void *mapping = mmap(0, sizeof *offset, PROT_READ, MAP_SHARED, file, 0);
    if (mapping != MAP_FAILED) offset = mapping;
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    // An allocator may ask for the time before the constructor has finished.
    int result = real_clock_gettime ? real_clock_gettime(clock, time) : syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && offset && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) time->tv_sec += *offset;
    return result;
}
