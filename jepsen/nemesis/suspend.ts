/**
 * Simulates a suspended machine: the node stops, and its CLOCK_MONOTONIC skips that time while the
 * wall clock advances. A lease must not survive the suspension, and a stale read must not be served
 * as fresh.
 */
import { closeSync, openSync, readFileSync, writeFileSync, writeSync } from 'node:fs';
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
import { pauseNodes } from './pause.js';
import type { Random } from '../random.js';
import { pollUntil } from '../shell.js';

export const suspendNemesis: Nemesis = {
  name: 'suspend',
  holdMs: [1000, 8000],
  gapMs: [2000, 6000],
  probe: ({ folder }) => compileNativeHelper(folder, 'suspend'),
  environmentOf: (folder, node) => {
    // The control file holds the two 64-bit integers that native/suspend.c maps.
    writeFileSync(resolveControlFile(folder, node), Buffer.alloc(16));
    return {
      ...buildPreloadEnvironment(folder, 'suspend'),
      SUSPENDED_CONTROL: resolveControlFile(folder, node),
    };
  },
  inject: injectSuspend,
};

async function injectSuspend(context: NemesisContext, random: Random): Promise<Fault | undefined> {
  const { cluster, folder } = context;
  const leader = random.chance(0.8) ? await pickRandomLeader(context, random) : undefined;
  const wanted = leader === undefined ? random.shuffled(context.nodes) : [leader];
  const running = wanted.filter((node) => cluster.isRunning(node));
  const [node] = reserveNodes(context, running, 1);
  if (node === undefined) return undefined;
  const isHalted = await pauseNodes(cluster, [node]);
  const haltedAt = performance.now();
  let isTold = false;
  return {
    what: 'suspend (CLOCK_MONOTONIC stops)',
    target: formatNodeNames([node]),
    heal: async () => {
      // If the node were still running, subtracting the time would move its monotonic clock
      // backwards.
      if (isHalted) addSuspendedTime(folder, node, performance.now() - haltedAt);
      cluster.resume(node);
      isTold = isHalted && (await pollUntil(2000, () => hasReadSuspendedTime(folder, node), 10));
      releaseNodes(context, [node]);
    },
    verifyEffect: () => Promise.resolve(isTold),
  };
}

function resolveControlFile(folder: string, node: number): string {
  return join(folder, `suspended-${node}`);
}

/**
 * Adds to the suspended time in the control file. The write is in place, because the node has the
 * file memory-mapped.
 */
function addSuspendedTime(folder: string, node: number, ms: number): void {
  const path = resolveControlFile(folder, node);
  const missing = Buffer.alloc(8);
  missing.writeBigInt64LE(readFileSync(path).readBigInt64LE(0) + BigInt(Math.floor(ms * 1e6)));
  const file = openSync(path, 'r+');
  writeSync(file, missing, 0, 8, 0);
  closeSync(file);
}

function hasReadSuspendedTime(folder: string, node: number): boolean {
  const fields = readFileSync(resolveControlFile(folder, node));
  return fields.readBigInt64LE(0) === fields.readBigInt64LE(8);
}
