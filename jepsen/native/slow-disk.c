/*
 * Makes RocksDB's tables behave like a cloud volume that is much larger than the page cache. Each
 * read takes 1 ms, reads overlap, and all of them share 125 MB/s. Load it with LD_PRELOAD.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_SECOND 1000000000LL
#define LATENCY_NS 1000000LL
#define NS_PER_BYTE 8

static pthread_mutex_t transfer_lock = PTHREAD_MUTEX_INITIALIZER;
/* The time at which the transfers that are queued so far will end. */
static int64_t transfers_end_ns;

static int is_table(int fd) {
  char link[32], path[4096];
  snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
  ssize_t length = readlink(link, path, sizeof path);
  return length > 4 && memcmp(path + length - 4, ".sst", 4) == 0;
}

static void wait_for_disk(size_t bytes) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  int64_t now_ns = now.tv_sec * NS_PER_SECOND + now.tv_nsec;

  pthread_mutex_lock(&transfer_lock);
  if (transfers_end_ns < now_ns) transfers_end_ns = now_ns;
  transfers_end_ns += (int64_t)bytes * NS_PER_BYTE;
  int64_t done_ns = transfers_end_ns + LATENCY_NS;
  pthread_mutex_unlock(&transfer_lock);

  struct timespec done = {done_ns / NS_PER_SECOND, done_ns % NS_PER_SECOND};
  while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &done, NULL) == EINTR) continue;
}

ssize_t pread64(int fd, void *buffer, size_t bytes, off64_t offset) {
  ssize_t (*next)(int, void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pread64");
  if (is_table(fd)) wait_for_disk(bytes);
  return next(fd, buffer, bytes, offset);
}

ssize_t pread(int fd, void *buffer, size_t bytes, off_t offset) {
  return pread64(fd, buffer, bytes, offset);
}
