/*
 * A shim that is preloaded into a node. It makes each read fail with EIO that touches a bad sector.
 *
 * BAD_SECTORS lists them as "INODE:OFFSET", separated by commas. A sector stays with its file when
 * that is renamed, and a new file with the same name is intact, as on a real disk.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

/* A negative `start` stands for the current position in the file. */
static int touches_bad_sector(int file, off64_t start, size_t length) {
  char *rest = getenv("BAD_SECTORS");
  struct stat status;
  if (rest == NULL || fstat(file, &status) != 0 || !S_ISREG(status.st_mode)) return 0;
  if (start < 0) start = lseek64(file, 0, SEEK_CUR);
  while (*rest != 0) {
    unsigned long long inode = strtoull(rest, &rest, 10);
    off64_t offset = strtoll(rest + 1, &rest, 10);
    if (inode == status.st_ino && offset >= start && offset < start + (off64_t)length) return 1;
    if (*rest == ',') rest++;
  }
  return 0;
}

#define FAILING(name, start, parameters, arguments)                                                \
  ssize_t name parameters {                                                                        \
    static ssize_t(*real) parameters;                                                              \
    if (real == NULL) real = dlsym(RTLD_NEXT, #name);                                              \
    if (!touches_bad_sector(file, start, length)) return real arguments;                           \
    errno = EIO;                                                                                   \
    return -1;                                                                                     \
  }

FAILING(read, -1, (int file, void *to, size_t length), (file, to, length))
FAILING(pread, at, (int file, void *to, size_t length, off_t at), (file, to, length, at))
FAILING(pread64, at, (int file, void *to, size_t length, off64_t at), (file, to, length, at))
