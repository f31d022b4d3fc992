/**
 * Tunes V8 for the workload of a node and of the backup commands: a small heap, many buffers, and
 * objects that live only as long as a request.
 *
 * V8's memory reducer stays on, because its flag has no effect in a running process. It is the likely
 * reason why a lightly loaded node recompiles its hot functions about every 100 s, and is slower for 3 s.
 */
import { setFlagsFromString } from 'node:v8';

const v8Flags = [
  // Buffers count towards the heap limit, so with the default growth a busy follower marks its
  // whole heap twice a second.
  '--heap-growing-percent=300',
  // With a thousand requests in flight, V8 would pretenure their objects, and only a full
  // collection could free them.
  '--no-allocation-site-pretenuring',
  // Young-generation collections are so short that parallel threads lose more time synchronizing
  // than they save.
  '--no-parallel-scavenge',
  // From version 13, V8 lets young buffers accumulate beyond the 64 MiB at which it marks the whole
  // heap, so large values cause one full collection after another. In a running process, this flag
  // makes it collect the young generation after 16 MiB of buffers, and does not resize that generation.
  ...(Number.parseInt(process.versions.v8) >= 13
    ? ['--scavenger-max-new-space-capacity-mb=4']
    : []),
];

/** The environment variables that configure glibc's allocator. A running process cannot change them. */
export const allocatorSettings = {
  /** Large buffers return to the system when they are freed, so each new one causes page faults. */
  compact: { MALLOC_MMAP_THRESHOLD_: '262144' },
  /** Freed buffers of up to 8 MiB are reused, so the node keeps hundreds of MiB after a burst. */
  fast: { MALLOC_MMAP_THRESHOLD_: '8388608', MALLOC_TRIM_THRESHOLD_: '67108864' },
} as const;

/** From this `--memory-mib`, a node has room for the memory that the fast setting keeps. */
const fastAllocatorMibMin = 4096;

/**
 * Returns the environment for a new node, with the allocator setting that suits its memory limit.
 * Variables that are already set win, and a given mmap threshold replaces the whole setting.
 */
export function addAllocatorVariables(
  environment: NodeJS.ProcessEnv,
  memoryMib: number,
): NodeJS.ProcessEnv {
  if (environment['MALLOC_MMAP_THRESHOLD_'] !== undefined) return environment;
  const { fast, compact } = allocatorSettings;
  return { ...(memoryMib >= fastAllocatorMibMin ? fast : compact), ...environment };
}

/**
 * Applies the V8 flags to the whole process, except flags that were set explicitly on the Node.js
 * command line.
 */
export function tuneRuntime(): void {
  for (const flag of v8Flags) setUnlessGiven(flag);
  // Node.js defines the global `Buffer` with a getter. A plain property avoids a call on every use.
  Object.defineProperty(globalThis, 'Buffer', { value: Buffer, writable: true });
}

function setUnlessGiven(flag: string): void {
  if (!process.execArgv.map(parseFlagName).includes(parseFlagName(flag))) setFlagsFromString(flag);
}

function parseFlagName(flag: string): string {
  return flag.replaceAll('_', '-').replace(/^--(no-)?|=.*/g, '');
}
