/** Fits V8 to a node: a small heap, many buffers, and objects that live as long as a call. */
import { setFlagsFromString } from 'node:v8';

const v8Flags = [
  // Buffers count against the limit of the heap. By default a busy follower marks its whole heap twice a second.
  '--heap-growing-percent=300',
  // With a thousand calls in flight V8 takes their objects for long-lived, and only a full collection frees them.
  '--no-allocation-site-pretenuring',
  // Helper threads spend more time waiting for each other than the small collections take.
  '--no-parallel-scavenge',
];

/** Changes the whole process. A flag that Node.js was started with stays as it is. */
export function tuneRuntime(): void {
  const given = process.execArgv.map(parseFlagName);
  for (const flag of v8Flags) if (!given.includes(parseFlagName(flag))) setFlagsFromString(flag);
  // Node.js defines this global by a getter, which each use would call.
  Object.defineProperty(globalThis, 'Buffer', { value: Buffer, writable: true });
}

function parseFlagName(flag: string): string {
  return flag.replaceAll('_', '-').replace(/^--(no-)?|=.*/g, '');
}
