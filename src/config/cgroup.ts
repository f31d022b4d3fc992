/**
 * Reads the memory limit of this process's control group (cgroup), version 1 or 2. Node.js reads
 * only the innermost group, and so misses the limit of a Kubernetes pod or a systemd slice.
 */
import { readFileSync } from 'node:fs';
import { join, relative } from 'node:path';

/** Returns the text of a file, or an empty string if it cannot be read. */
export type ReadText = (path: string) => string;

/** For each version: the process's line in /proc/self/cgroup, its mount, and the files with limits. */
const versions = [
  {
    membership: /^\d+:(?:[^:]*,)?memory(?:,[^:]*)?:(.*)$/m,
    mount: /^\S+ \S+ \S+ (\S+) (\S+) .* - cgroup \S+ \S*\bmemory\b/m,
    files: ['memory.limit_in_bytes'],
  },
  {
    membership: /^0::(.*)$/m,
    mount: /^\S+ \S+ \S+ (\S+) (\S+) .* - cgroup2 /m,
    files: ['memory.max', 'memory.high'],
  },
] as const;

/** Returns the lowest limit of the process's group and its visible ancestors in bytes, or Infinity. */
export function readCgroupMemoryLimit(read: ReadText = readIfPossible): number {
  const [groups, mounts] = [read('/proc/self/cgroup'), read('/proc/self/mountinfo')];
  let lowest = Infinity;
  for (const { membership, mount, files } of versions) {
    const [, group] = membership.exec(groups) ?? [];
    const [, mountedGroup, mountPoint] = mount.exec(mounts) ?? [];
    if (group === undefined || mountedGroup === undefined || mountPoint === undefined) continue;
    // A container may have only its own part of the hierarchy mounted.
    const names = relative(mountedGroup, group).split('/');
    const depthMax = names[0] === '..' ? 0 : names.length;
    for (let depth = 0; depth <= depthMax; depth++)
      for (const file of files) {
        // A missing file and the word "max" both mean that there is no limit.
        const bytes = Number(read(join(mountPoint, ...names.slice(0, depth), file)));
        if (bytes > 0) lowest = Math.min(lowest, bytes);
      }
  }
  return lowest;
}

function readIfPossible(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}
