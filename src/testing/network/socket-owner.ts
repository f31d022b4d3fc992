/** Finds the process that opened a loopback TCP connection, by reading Linux's /proc. */
import { readdirSync, readFileSync, readlinkSync } from 'node:fs';

/** The kernel's socket table can skip a row when it changes during a read. */
const socketTableReadsMax = 3;

/** Returns the one of `pids` that owns the socket from `sourcePort` to `targetPort`, if any does. */
export function findSocketOwner(
  pids: readonly number[],
  sourcePort: number,
  targetPort: number,
): number | undefined {
  for (let reads = 0; reads < socketTableReadsMax; reads++) {
    const inode = findSocketInode(sourcePort, targetPort);
    if (inode !== undefined) return pids.find((pid) => ownsSocket(pid, inode));
  }
  return undefined;
}

/** Returns a pattern for 127.0.0.x:port as /proc/net/tcp shows it on a little-endian machine. */
const formatAddress = (port: number): string =>
  `..00007F:${port.toString(16).toUpperCase().padStart(4, '0')}`;

function findSocketInode(sourcePort: number, targetPort: number): string | undefined {
  const addresses = new RegExp(`: ${formatAddress(sourcePort)} ${formatAddress(targetPort)} `);
  const row = readFileSync('/proc/net/tcp', 'utf8')
    .split('\n')
    .find((line) => addresses.test(line));
  return row?.trim().split(/\s+/)[9];
}

function ownsSocket(pid: number, inode: string): boolean {
  const descriptors = tryReadProc(() => readdirSync(`/proc/${pid}/fd`)) ?? [];
  return descriptors.some(
    (fd) => tryReadProc(() => readlinkSync(`/proc/${pid}/fd/${fd}`)) === `socket:[${inode}]`,
  );
}

/** Returns undefined if the read fails, which happens when the process exits or closes the descriptor. */
function tryReadProc<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
