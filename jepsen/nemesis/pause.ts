/** Pauses a process with SIGSTOP for 50 ms to 5 s, which resembles a long garbage collection. */
import { readFileSync } from 'node:fs';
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

export const pauseNemesis: Nemesis = {
  name: 'pause',
  holdMs: [50, 5000],
  gapMs: [2000, 6000],
  probe: () => Promise.resolve(undefined),
  inject: injectPause,
};

async function injectPause(context: NemesisContext, random: Random): Promise<Fault | undefined> {
  const { cluster } = context;
  const leader = random.chance(0.6) ? await pickRandomLeader(context, random) : undefined;
  const count = random.chance(0.2) ? 2 : 1;
  const wanted = leader === undefined ? random.shuffled(context.nodes) : [leader];
  const victims = reserveNodes(
    context,
    wanted.filter((node) => cluster.isRunning(node)),
    count,
  );
  if (victims.length === 0) return undefined;
  const stopped = await pauseNodes(cluster, victims);
  return {
    what: 'pause (SIGSTOP)',
    target: formatNodeNames(victims),
    heal: () => {
      for (const node of victims) cluster.resume(node);
      releaseNodes(context, victims);
      return Promise.resolve();
    },
    verifyEffect: () => Promise.resolve(stopped),
  };
}

/** Pauses the nodes, and returns whether all of them have stopped within a second. */
export function pauseNodes(
  cluster: NemesisContext['cluster'],
  nodes: readonly number[],
): Promise<boolean> {
  for (const node of nodes) cluster.pause(node);
  return pollUntil(1000, () => nodes.every((node) => isProcessPaused(cluster.pid(node))), 5);
}

/** Reads the process state from /proc. On other systems than Linux, assumes that SIGSTOP worked. */
function isProcessPaused(pid: number | undefined): boolean {
  try {
    return / T /.test(readFileSync(`/proc/${pid ?? 0}/stat`, 'utf8').replace(/\(.*\)/, ''));
  } catch {
    return process.platform !== 'linux';
  }
}
