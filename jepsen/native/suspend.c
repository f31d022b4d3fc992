/*
 * A shim that is preloaded into a node. It subtracts the suspended time from CLOCK_MONOTONIC, as Linux
 * does after a real suspend (see clock_gettime(2)).
 *
 * SUSPENDED_CONTROL names a file of two 64-bit integers, in nanoseconds:
 *   0  the total suspended time, written by the test
 *   1  the suspended time that the node saw when it last read the clock
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

enum { SUSPENDED, OBSERVED, FIELDS };
static const int64_t second = 1000000000;

static volatile int64_t *control;

__attribute__((constructor)) static void open_control(void) {
  const char *path = getenv("SUSPENDED_CONTROL");
  int file = path != NULL ? open(path, O_RDWR) : -1;
  if (file < 0) return;
  void *mapped = mmap(NULL, FIELDS * 8, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  close(file);
  if (mapped != MAP_FAILED) control = mapped;
}

static int is_monotonic(clockid_t clock) {
  return clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE || clock == CLOCK_MONOTONIC_RAW;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  static int (*real)(clockid_t, struct timespec *);
  if (real == NULL) real = dlsym(RTLD_NEXT, "clock_gettime");
  int result = real(clock, time);
  if (result != 0 || control == NULL || !is_monotonic(clock)) return result;
  int64_t suspended = control[SUSPENDED];
  if (control[OBSERVED] != suspended) control[OBSERVED] = suspended;
  int64_t now = time->tv_sec * second + time->tv_nsec - suspended;
  time->tv_sec = now / second;
  time->tv_nsec = now % second;
  return 0;
}
