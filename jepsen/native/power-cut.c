/*
 * Simulates a power cut on a mounted file system: no further write reaches the disk, and unsynced data
 * is lost. The program first writes the file "not-synced", which must be gone after a remount.
 *
 *     power-cut MOUNTPOINT
 */
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <unistd.h>

/* ext4, xfs and f2fs support this ioctl, but no header of the C library defines it. */
#define FS_IOC_SHUTDOWN _IOR('X', 125, uint32_t)
#define NOLOGFLUSH 2

int main(int count, char **arguments) {
  uint32_t flags = NOLOGFLUSH;
  int directory = count == 2 ? open(arguments[1], O_RDONLY | O_DIRECTORY) : -1;
  if (directory >= 0) {
    int marker = openat(directory, "not-synced", O_CREAT | O_WRONLY, 0644);
    if (marker < 0 || write(marker, "gone in a moment", 16) != 16) perror("not-synced");
  }
  if (directory < 0 || ioctl(directory, FS_IOC_SHUTDOWN, &flags) != 0) {
    perror(count == 2 ? arguments[1] : "power-cut MOUNTPOINT");
    return 1;
  }
  return 0;
}
