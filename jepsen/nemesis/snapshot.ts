/**
 * Keeps a node down until the leaders have compacted the log entries that it lacks, so that it must
 * catch up from snapshots.
 */
import { randomBytes } from 'node:crypto';
import {
  tryRequest,
  releaseNodes,
  formatNodeNames,
  reserveNodes,
  type Fault,
  type NemesisContext,
  type Nemesis,
} from './nemesis.js';
import type { Random } from '../random.js';
import { pollUntil } from '../shell.js';

/**
 * The number of filler writes. Together they exceed the 1 MiB of Raft log that each shard retains
 * for slow followers, even when they are spread over several shards.
 */
const fillerWriteCount = 160;
const fillerValueBytes = 64 * 1024;
const writeConcurrency = 8;

export const snapshotNemesis: Nemesis = {
  name: 'snapshot',
  holdMs: [0, 1000],
  gapMs: [6000, 15_000],
  probe: () => Promise.resolve(undefined),
  inject: injectSnapshotCatchUp,
};

async function injectSnapshotCatchUp(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { cluster } = context;
  const [node] = reserveNodes(context, random.shuffled(context.nodes), 1);
  if (node === undefined) return undefined;
  const last = new Map((await cluster.status(node))?.groups.map((g) => [g.groupId, g.lastIndex]));
  await cluster.kill(node);
  await writeFillerData(context);
  let behind: number[] = [];
  return {
    what: 'away until logs are compacted',
    target: formatNodeNames([node]),
    heal: async () => {
      behind = await findGroupsNeedingSnapshot(context, last);
      cluster.startNode(node);
      const isThere = async (): Promise<boolean> => {
        const groups = (await cluster.status(node))?.groups ?? [];
        return behind.every((id) =>
          groups.some(
            ({ groupId, lastIndex }) => groupId === id && lastIndex > (last.get(id) ?? 0),
          ),
        );
      };
      await pollUntil(15_000, isThere, 250);
      releaseNodes(context, [node]);
    },
    verifyEffect: () => Promise.resolve(behind.length > 0),
  };
}

/** Returns the groups whose leader has compacted entries that the stopped node still needs. */
async function findGroupsNeedingSnapshot(
  context: NemesisContext,
  last: ReadonlyMap<number, number>,
): Promise<number[]> {
  const statuses = await context.cluster.statuses();
  const leading = statuses.flatMap(({ groups }) => groups.filter(({ role }) => role === 'leader'));
  return leading
    .filter(({ groupId, firstIndex }) => firstIndex > (last.get(groupId) ?? Infinity) + 1)
    .map(({ groupId }) => groupId);
}

async function writeFillerData({ cluster }: NemesisContext): Promise<void> {
  const value = randomBytes(fillerValueBytes);
  let next = 0;
  const write = async (): Promise<void> => {
    for (let n = next++; n < fillerWriteCount; n = next++) {
      const key = Buffer.from(`ballast-${n % 40}`);
      await tryRequest(() => cluster.admin.put({ key, value }, { timeoutMs: 2000 }));
    }
  };
  await Promise.all(Array.from({ length: writeConcurrency }, write));
}
