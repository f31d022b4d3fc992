/**
 * Injects disk errors, full disks and slow syncs through a shim library that every node preloads. A
 * node must exit after a failed write or sync, because it could otherwise acknowledge data that is
 * not stored.
 */
import { closeSync, existsSync, openSync, readFileSync, writeFileSync, writeSync } from 'node:fs';
import { constants } from 'node:os';
import { join } from 'node:path';
import { compileNativeHelper, buildPreloadEnvironment } from '../native.js';
import {
  releaseNodes,
  formatNodeNames,
  pickRandomLeader,
  reserveNodes,
  type Fault,
  type NemesisContext,
  type Nemesis,
} from './nemesis.js';
import type { Random } from '../random.js';
import { pollUntil } from '../shell.js';

/** A node must exit within this time after its disk has failed. */
const exitAfterDiskFailureMsMax = 10_000;

/**
 * Matches failed writes that a node may survive, because no acknowledgement depends on these files
 * (docs/internals/architecture.md, "Failures").
 */
export const harmlessFailurePattern = /\/(topology|identity)\.json\.new failed$/;

/** The fields of the control file that native/bad-disk.c reads. */
export interface DiskFaultSettings {
  /** The errno with which writes fail, or 0 if they succeed. */
  readonly writeError: number;
  /** The errno with which syncs fail, or 0 if they succeed. */
  readonly syncError: number;
  readonly syncDelayUs: number;
  /** The number of calls that will still fail, or -1 for all calls. */
  readonly left: number;
}

export const healthyDiskSettings: DiskFaultSettings = {
  writeError: 0,
  syncError: 0,
  syncDelayUs: 0,
  left: 0,
};
const { EIO, ENOSPC } = constants.errno;

/** The setup that all disk nemeses share. */
export const diskNemesisBase = {
  probe: ({ folder }: { readonly folder: string }) => compileNativeHelper(folder, 'bad-disk'),
  environmentOf: (folder: string, node: number, data: string) => {
    writeFaultSettings(folder, node, healthyDiskSettings);
    return {
      ...buildPreloadEnvironment(folder, 'bad-disk'),
      BAD_DISK_CONTROL: resolveControlFile(folder, node),
      BAD_DISK_DATA: data,
      BAD_DISK_LOG: resolveShimLogFile(folder, node),
      // The preloaded fault-injection library cannot intercept I/O that goes through io_uring.
      UV_USE_IO_URING: '0',
    };
  },
};

export const diskErrorNemesis: Nemesis = {
  ...diskNemesisBase,
  name: 'disk-error',
  holdMs: [0, 2000],
  gapMs: [5000, 12_000],
  inject: (context, random) => {
    const onSync = random.chance(0.5);
    const left = random.pick([1, -1]);
    const error = onSync
      ? { ...healthyDiskSettings, syncError: EIO, left }
      : { ...healthyDiskSettings, writeError: EIO, left };
    return injectDiskFailure(context, random, error, `${onSync ? 'syncs' : 'writes'} fail (EIO)`);
  },
};

export const diskFullNemesis: Nemesis = {
  ...diskNemesisBase,
  name: 'disk-full',
  holdMs: [0, 2000],
  gapMs: [5000, 12_000],
  inject: (context, random) =>
    injectDiskFailure(
      context,
      random,
      { ...healthyDiskSettings, writeError: ENOSPC, left: -1 },
      'writes find no space (ENOSPC)',
    ),
};

export const slowDiskNemesis: Nemesis = {
  ...diskNemesisBase,
  name: 'slow-disk',
  holdMs: [1000, 6000],
  gapMs: [2000, 8000],
  inject: injectSlowDisk,
};

async function injectSlowDisk(context: NemesisContext, random: Random): Promise<Fault | undefined> {
  const [node] = reserveNodes(context, await listCandidateNodes(context, random), 1);
  if (node === undefined) return undefined;
  const { folder } = context;
  const before = countAffectedCalls(folder, node);
  const ms = random.pick([20, 100, 400]);
  writeFaultSettings(folder, node, { ...healthyDiskSettings, syncDelayUs: ms * 1000 });
  return {
    what: `syncs take ${ms} ms`,
    target: formatNodeNames([node]),
    heal: () => {
      writeFaultSettings(folder, node, healthyDiskSettings);
      releaseNodes(context, [node]);
      return Promise.resolve();
    },
    verifyEffect: () => Promise.resolve(countAffectedCalls(folder, node) > before),
  };
}

async function injectDiskFailure(
  context: NemesisContext,
  random: Random,
  settings: DiskFaultSettings,
  what: string,
): Promise<Fault | undefined> {
  const [node] = reserveNodes(context, await listCandidateNodes(context, random), 1);
  if (node === undefined) return undefined;
  const { cluster, folder, violations } = context;
  const before = countAffectedCalls(folder, node);
  const toldBefore = readFailedCalls(folder, node).length;
  const isHit = (): boolean => countAffectedCalls(folder, node) > before;
  const failures = (): readonly string[] => readFailedCalls(folder, node).slice(toldBefore);
  cluster.allowExit(node, true);
  writeFaultSettings(folder, node, settings);
  return {
    what,
    target: formatNodeNames([node]),
    heal: async () => {
      await pollUntil(2000, isHit);
      const mustStop = (): boolean => failures().some((line) => !harmlessFailurePattern.test(line));
      await pollUntil(mustStop() ? exitAfterDiskFailureMsMax : 0, () => !cluster.isRunning(node));
      if (mustStop() && cluster.isRunning(node))
        violations.push(
          `node ${node} continues although its disk failed: ${failures().join('; ')}`,
        );
      writeFaultSettings(folder, node, healthyDiskSettings);
      await cluster.kill(node);
      cluster.allowExit(node, false);
      cluster.startNode(node);
      releaseNodes(context, [node]);
    },
    verifyEffect: () => Promise.resolve(isHit()),
  };
}

async function listCandidateNodes(
  context: NemesisContext,
  random: Random,
): Promise<readonly number[]> {
  const leader = random.chance(0.5) ? await pickRandomLeader(context, random) : undefined;
  const wanted = leader === undefined ? random.shuffled(context.nodes) : [leader];
  return wanted.filter((node) => context.cluster.isRunning(node));
}

function resolveShimLogFile(folder: string, node: number): string {
  return join(folder, `bad-disk-${node}.txt`);
}

/**
 * Returns the log lines of the fault-injection library, each of which names a failed system call
 * and its file.
 */
export function readFailedCalls(folder: string, node: number): readonly string[] {
  const diary = resolveShimLogFile(folder, node);
  return existsSync(diary) ? readFileSync(diary, 'utf8').split('\n').filter(Boolean) : [];
}

function resolveControlFile(folder: string, node: number): string {
  return join(folder, `bad-disk-${node}`);
}

/**
 * Writes the disk fault settings to a node's control file. The write is in place, because the node
 * has the file memory-mapped. The file's counter of affected calls is left unchanged.
 */
export function writeFaultSettings(
  folder: string,
  node: number,
  settings: DiskFaultSettings,
): void {
  const path = resolveControlFile(folder, node);
  const { writeError, syncError, syncDelayUs, left } = settings;
  const fields = new Int32Array([writeError, syncError, syncDelayUs, left]);
  writeFileSync(path, '', { flag: 'a' });
  const file = openSync(path, 'r+');
  if (readFileSync(path).byteLength === 0) writeSync(file, new Uint8Array(20));
  writeSync(file, new Uint8Array(fields.buffer), 0, fields.byteLength, 0);
  closeSync(file);
}

function countAffectedCalls(folder: string, node: number): number {
  return readFileSync(resolveControlFile(folder, node)).readInt32LE(16);
}
