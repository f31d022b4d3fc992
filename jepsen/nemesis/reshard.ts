/** Changes the cluster's layout: splits and merges shards, and pins active keys. */
import type { TopologyReply } from '../../src/client/index.js';
import type { Random } from '../random.js';
import { pollUntil } from '../shell.js';
import { tryRequest, type Fault, type Nemesis, type NemesisContext } from './nemesis.js';

const timeoutMs = 5000;
/** A change that takes longer continues, but does not count as effective. */
const changeTimeoutMs = 20_000;
/** With fewer shards than this, one is split. Otherwise one is merged. */
const shardsForMerge = 4;

export const splitMergeNemesis: Nemesis = {
  name: 'split-merge',
  holdMs: [500, 3000],
  gapMs: [3000, 15_000],
  probe: () => Promise.resolve(undefined),
  inject: injectSplitOrMerge,
};

export const pinNemesis: Nemesis = {
  name: 'pin',
  holdMs: [1000, 6000],
  gapMs: [1000, 6000],
  probe: () => Promise.resolve(undefined),
  inject: injectPin,
};

async function injectSplitOrMerge(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const before = await listShards(context);
  const [shard, into] = random.shuffled(before);
  if (shard === undefined) return undefined;
  const isMerge = before.length >= shardsForMerge;
  await changeCluster(
    context,
    isMerge ? { kind: 'mergeShard', shard, into: [into] } : { kind: 'splitShard', shard, into: 2 },
  );
  let isDone = false;
  return {
    what: isMerge ? 'merge' : 'split',
    target: `shard ${shard}`,
    heal: async () => {
      isDone = await waitForTopology(context, ({ shards, slots }) =>
        isMerge
          ? shards.every(({ shardId }) => shardId !== shard)
          : slots.some(({ shardId }) => !before.includes(shardId)),
      );
    },
    verifyEffect: () => Promise.resolve(isDone),
  };
}

async function injectPin(context: NemesisContext, random: Random): Promise<Fault | undefined> {
  const shards = await listShards(context);
  if (shards.length === 0) return undefined;
  const [name, shard] = [random.pick(context.keys()), random.pick(shards)];
  const keys = { key: Buffer.from(name).toString('base64'), isPrefix: false };
  await changeCluster(context, { kind: 'pinKeys', ...keys, shard });
  let wasPinned = false;
  return {
    what: 'pin',
    target: `${name} to shard ${shard}`,
    heal: async () => {
      wasPinned = await waitForTopology(context, ({ pins }) =>
        pins.some(({ key, shardId }) => Buffer.from(key).toString() === name && shardId === shard),
      );
      // If this fails, the key stays pinned, which is a valid layout too.
      await changeCluster(context, { kind: 'unpinKeys', ...keys });
    },
    verifyEffect: () => Promise.resolve(wasPinned),
  };
}

/** Returns the ids of all shards, or none while the cluster is unavailable. */
async function listShards({ cluster }: NemesisContext): Promise<readonly number[]> {
  const topology = await tryRequest(() => cluster.admin.topology({ timeoutMs }));
  return topology?.shards.map(({ shardId }) => shardId) ?? [];
}

async function changeCluster(
  { cluster }: NemesisContext,
  command: { readonly kind: string; readonly [field: string]: unknown },
): Promise<void> {
  await tryRequest(() => cluster.admin.changeCluster(command, { timeoutMs }));
}

function waitForTopology(
  { cluster }: NemesisContext,
  isReached: (topology: TopologyReply) => boolean,
): Promise<boolean> {
  return pollUntil(changeTimeoutMs, async () => {
    const topology = await tryRequest(() => cluster.admin.topology({ timeoutMs }));
    return topology !== undefined && isReached(topology);
  });
}
