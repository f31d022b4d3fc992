/*
 * Simulates a power cut on mounted file systems: no further write reaches their disks, and unsynced
 * data is lost. The program first writes the file "not-synced" on each, whose content must be gone
 * after a remount.
 *
 * A cut of the wrong file system would take the machine down. So the program changes nothing unless
 * every MOUNTPOINT lies on a loop device that is backed by its IMAGE.
 *
 *     power-cut MOUNTPOINT IMAGE [MOUNTPOINT IMAGE]...
 */
#include <err.h>
#include <fcntl.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

/* ext4, xfs and f2fs support this ioctl, but no header of the C library defines it. */
#define FS_IOC_SHUTDOWN _IOR('X', 125, uint32_t)
#define NOLOGFLUSH 2

/* The check examines the descriptor that the cut uses, so a later mount or unmount cannot mislead it. */
static int is_backed_by(int directory, const char *image) {
  struct stat mounted, backing, expected;
  char attribute[64], path[PATH_MAX];
  if (fstat(directory, &mounted) != 0 || stat(image, &expected) != 0) err(1, "%s", image);
  snprintf(attribute, sizeof attribute, "/sys/dev/block/%u:%u/loop/backing_file",
           major(mounted.st_dev), minor(mounted.st_dev));
  FILE *file = fopen(attribute, "r");
  if (file == NULL) return 0;
  int has_path = fgets(path, sizeof path, file) != NULL;
  fclose(file);
  if (!has_path) return 0;
  path[strcspn(path, "\n")] = '\0';
  return stat(path, &backing) == 0 && backing.st_dev == expected.st_dev &&
         backing.st_ino == expected.st_ino;
}

int main(int count, char **arguments) {
  if (count < 3 || count % 2 == 0) errx(2, "usage: MOUNTPOINT IMAGE [MOUNTPOINT IMAGE]...");
  int volumes = count / 2, directories[volumes];
  for (int n = 0; n < volumes; n++) {
    const char *mount_point = arguments[1 + 2 * n], *image = arguments[2 + 2 * n];
    directories[n] = open(mount_point, O_RDONLY | O_DIRECTORY);
    if (directories[n] < 0) err(1, "%s", mount_point);
    if (!is_backed_by(directories[n], image))
      errx(1, "%s is not on the loop device of %s, so nothing was cut", mount_point, image);
  }
  for (int n = 0; n < volumes; n++) {
    int marker = openat(directories[n], "not-synced", O_CREAT | O_WRONLY, 0644);
    if (marker < 0 || write(marker, "gone in a moment", 16) != 16) warn("not-synced");
  }
  for (int n = 0; n < volumes; n++) {
    uint32_t flags = NOLOGFLUSH;
    if (ioctl(directories[n], FS_IOC_SHUTDOWN, &flags) != 0) err(1, "%s", arguments[1 + 2 * n]);
  }
  return 0;
}
