/**
 * Reads the limits of this process's control group (cgroup), version 1 or 2. Node.js reads
 * only the innermost group, and so misses the limit of a Kubernetes pod or a systemd slice.
 */
import { readFileSync } from 'node:fs';
import { join, relative } from 'node:path';

/** Returns the text of a file, or an empty string if it cannot be read. */
export type ReadText = (path: string) => string;

/** Returns the lowest limit of the process's group and its visible ancestors in bytes, or Infinity. */
export function readCgroupMemoryLimit(read: ReadText = readIfPossible): number {
  const files = ['memory.limit_in_bytes', 'memory.max', 'memory.high'];
  return findLowestLimit(
    listGroupDirectories('memory', read).flatMap((directory) =>
      files.map((file) => Number(read(join(directory, file)))),
    ),
  );
}

/** Returns the lowest CPU quota of the process's group and its visible ancestors in cores, or Infinity. */
export function readCgroupCpuLimit(read: ReadText = readIfPossible): number {
  return findLowestLimit(
    listGroupDirectories('cpu', read).flatMap((directory) => {
      const version1 = ['cpu.cfs_quota_us', 'cpu.cfs_period_us'].map((file) =>
        read(join(directory, file)),
      );
      const version2 = read(join(directory, 'cpu.max')).split(' ');
      return [version1, version2].map(([quota, period]) => Number(quota) / Number(period));
    }),
  );
}

/** A missing file, the word "max" and -1 all mean that there is no limit, and give no positive number. */
function findLowestLimit(limits: readonly number[]): number {
  return Math.min(...limits.filter((limit) => limit > 0));
}

/** Lists the directories of the process's group and its visible ancestors, in both versions. */
function listGroupDirectories(controller: 'memory' | 'cpu', read: ReadText): readonly string[] {
  const [groups, mounts] = [read('/proc/self/cgroup'), read('/proc/self/mountinfo')];
  // These patterns find the process's line in the first file, and its mount in the second.
  const versions = [
    {
      membership: new RegExp(String.raw`^\d+:(?:[^:]*,)?${controller}(?:,[^:]*)?:(.*)$`, 'm'),
      mount: new RegExp(
        String.raw`^\S+ \S+ \S+ (\S+) (\S+) .* - cgroup \S+ \S*\b${controller}\b`,
        'm',
      ),
    },
    { membership: /^0::(.*)$/m, mount: /^\S+ \S+ \S+ (\S+) (\S+) .* - cgroup2 /m },
  ];
  return versions.flatMap(({ membership, mount }) => {
    const [, group] = membership.exec(groups) ?? [];
    const [, mountedGroup, mountPoint] = mount.exec(mounts) ?? [];
    if (group === undefined || mountedGroup === undefined || mountPoint === undefined) return [];
    // A container may have only its own part of the hierarchy mounted.
    const names = relative(mountedGroup, group).split('/');
    const depthMax = names[0] === '..' ? 0 : names.length;
    return Array.from({ length: depthMax + 1 }, (_, depth) =>
      join(mountPoint, ...names.slice(0, depth)),
    );
  });
}

export function readIfPossible(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}
