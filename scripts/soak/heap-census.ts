/**
 * Counts a process's live objects per class, from a V8 heap snapshot triggered by a signal.
 * Comparing two censuses reveals a per-write leak long before memory runs out.
 */
import {
  closeSync,
  fstatSync,
  openSync,
  readFileSync,
  readSync,
  readdirSync,
  rmSync,
} from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

const heapSnapshotSignal = 'SIGUSR2';
const pollIntervalMs = 200;
/**
 * Timeout for writing a heap snapshot, which blocks the node. A 1 GB heap takes a minute on a busy
 * machine.
 */
const snapshotTimeoutMs = 120_000;

/**
 * Returns the Node.js flags that make a process write a heap snapshot to the given directory on
 * each signal.
 */
export function buildHeapSnapshotFlags(folder: string): readonly string[] {
  return [`--heapsnapshot-signal=${heapSnapshotSignal}`, `--diagnostic-dir=${folder}`];
}

export interface ClassCount {
  readonly count: number;
  readonly bytes: number;
}

/** The number and total size of a process's live heap objects, by class name. */
export type HeapCensus = ReadonlyMap<string, ClassCount>;

/**
 * Counts the live objects per class in a process started with `buildHeapSnapshotFlags`. Rejects if
 * no heap snapshot appears.
 */
export async function captureHeapCensus(pid: number, folder: string): Promise<HeapCensus> {
  process.kill(pid, heapSnapshotSignal);
  const deadline = performance.now() + snapshotTimeoutMs;
  for (;;) {
    await sleep(pollIntervalMs);
    const name = readdirSync(folder).find((each) => each.split('.')[3] === String(pid));
    if (name !== undefined && isSnapshotComplete(join(folder, name))) {
      const census = countObjectsByClass(readFileSync(join(folder, name)));
      rmSync(join(folder, name));
      return census;
    }
    if (performance.now() > deadline)
      throw new Error(`process ${pid} wrote no heap snapshot within ${snapshotTimeoutMs / 1000} s`);
  }
}

/**
 * Checks whether a snapshot file is complete. V8 writes it incrementally, and the closing bracket
 * comes last.
 */
function isSnapshotComplete(file: string): boolean {
  const handle = openSync(file, 'r');
  try {
    const end = Buffer.alloc(8);
    const { size } = fstatSync(handle);
    readSync(handle, end, 0, end.byteLength, Math.max(0, size - end.byteLength));
    return end.toString('latin1').replaceAll('\0', '').trimEnd().endsWith(']}');
  } finally {
    closeSync(handle);
  }
}

interface SnapshotMetadata {
  readonly snapshot: {
    readonly meta: {
      readonly node_fields: readonly string[];
      readonly node_types: readonly [readonly string[], ...unknown[]];
    };
  };
}

/**
 * Node types to ignore: V8's code and internals, which grow as functions are compiled, and heap
 * numbers.
 */
const ignoredNodeTypes = new Set(['code', 'hidden', 'synthetic', 'object shape', 'number']);
const nodeTypesWithClassName = new Set(['object', 'native']);

/**
 * Counts objects per class. Only the needed parts are parsed, because the snapshot may be too large
 * for one string.
 */
export function countObjectsByClass(snapshot: Buffer): HeapCensus {
  const [nodesAt, edgesAt, stringsAt] = ['"nodes":[', '"edges":[', '"strings":['].map((part) => {
    const at = snapshot.indexOf(part);
    if (at < 0) throw new Error(`a heap snapshot without ${part}`);
    return at + part.length;
  }) as [number, number, number];
  const head = snapshot.toString('utf8', 0, nodesAt - '"nodes":['.length);
  // V8 produced this JSON, so it needs no validation.
  const { meta } = (JSON.parse(`${head.trimEnd().replace(/,$/, '')}}`) as SnapshotMetadata)
    .snapshot;
  const end = snapshot.lastIndexOf(']');
  const strings = JSON.parse(`[${snapshot.toString('utf8', stringsAt, end)}]`) as string[];
  const [types] = meta.node_types;
  const width = meta.node_fields.length;
  const [typeAt, nameAt, sizeAt] = ['type', 'name', 'self_size'].map((field) =>
    meta.node_fields.indexOf(field),
  );
  const classes = new Map<string, { count: number; bytes: number }>();
  const node = new Array<number>(width).fill(0);
  const take = (): void => {
    const type = types[node[typeAt ?? 0] ?? 0] ?? '';
    if (ignoredNodeTypes.has(type)) return;
    const name = nodeTypesWithClassName.has(type)
      ? (strings[node[nameAt ?? 0] ?? 0] ?? '')
      : `(${type})`;
    const found = classes.get(name) ?? { count: 0, bytes: 0 };
    found.count++;
    found.bytes += node[sizeAt ?? 0] ?? 0;
    classes.set(name, found);
  };
  forEachNumber(snapshot.subarray(nodesAt, edgesAt), (value, n) => {
    node[n % width] = value;
    if (n % width === width - 1) take();
  });
  return classes;
}

/** Parses a JSON array of unsigned integers, up to its closing bracket. */
function forEachNumber(list: Buffer, take: (value: number, n: number) => void): void {
  let [value, n, isNumber] = [0, 0, false];
  for (const byte of list) {
    const digit = byte - 48;
    if (digit >= 0 && digit <= 9) {
      value = value * 10 + digit;
      isNumber = true;
    } else {
      if (isNumber) take(value, n++);
      [value, isNumber] = [0, false];
      if (byte === 93) return;
    }
  }
}

export interface ClassGrowth {
  readonly name: string;
  /** Increase in the number of objects between two heap snapshots. */
  readonly count: number;
  /** Increase in the objects' total size between two heap snapshots. */
  readonly bytes: number;
}

/**
 * Growth below this size is tolerated, because the Raft log's cache may still be filling: 4 MiB for
 * each of five groups, plus a margin.
 */
const leakedBytesMin = 24 * 1024 * 1024;
const leakedBytesPerWriteMin = 24;
/**
 * Leaked objects per write at which a class is reported. It is far below 1 because many writes
 * share a batch.
 */
const leakedObjectsPerWriteMin = 0.05;
const leakedObjectsMin = 1000;
/**
 * Matches generic classes such as Object and Buffer. Growth in their object counts is not evidence
 * of a leak, because cached Raft log entries consist of them.
 */
const genericClassPattern = /^(Object|Array|Buffer|ArrayBuffer|Uint8Array|\(.*|system \/ .*)$/;

/**
 * Compares two heap censuses, and returns the classes whose bytes or object counts grew enough per
 * write to suggest a leak. The largest growth comes first.
 */
export function findLeakingClasses(
  before: HeapCensus,
  after: HeapCensus,
  writes: number,
): ClassGrowth[] {
  return [...after]
    .map(([name, { count, bytes }]) => {
      const was = before.get(name) ?? { count: 0, bytes: 0 };
      return { name, count: count - was.count, bytes: bytes - was.bytes };
    })
    .filter(
      ({ name, count, bytes }) =>
        bytes > Math.max(leakedBytesMin, leakedBytesPerWriteMin * writes) ||
        (!genericClassPattern.test(name) &&
          count > Math.max(leakedObjectsMin, leakedObjectsPerWriteMin * writes)),
    )
    .sort((a, b) => b.bytes - a.bytes);
}
