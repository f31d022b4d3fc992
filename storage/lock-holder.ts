import { readFileSync, statSync } from 'node:fs';

/**
 * Returns the id of the process that holds the lock on a file, for error messages. Returns undefined outside
 * Linux, for a process in another container, and on multi-device file systems.
 */
export function findLockHolder(path: string): number | undefined {
  try {
    const { dev, ino } = statSync(path);
    // Unpack the major and minor device numbers, as encoded by makedev(3).
    const major = (dev >>> 8) & 0xfff;
    const minor = (dev & 0xff) | ((dev >>> 12) & 0xfff00);
    const device = [major, minor].map((part) => part.toString(16).padStart(2, '0')).join(':');
    const [, pid] =
      new RegExp(`WRITE +(\\d+) ${device}:${ino} `).exec(readFileSync('/proc/locks', 'latin1')) ??
      [];
    return Number(pid) > 0 ? Number(pid) : undefined;
  } catch {
    return undefined;
  }
}
