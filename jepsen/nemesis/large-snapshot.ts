/**
 * Makes a follower miss 256 MiB of one shard, and restarts it under 4 MiB/s of writes. The follower
 * must catch up with at most one snapshot per term, and the leader's node must keep answering.
 */
import { readFileSync } from 'node:fs';
import { slotOf, type StatusReply } from '../../src/client/index.js';
import { Ballast } from '../ballast.js';
import type { Random } from '../random.js';
import { pollUntil } from '../shell.js';
import {
  releaseNodes,
  formatNodeNames,
  reserveNodes,
  type Fault,
  type NemesisContext,
  type Nemesis,
} from './nemesis.js';

const shardSizeMib = 256;
const writtenMibPerSecond = 4;
const catchUpMsMax = 300_000;
/** The prefix is a hash tag, so that all keys are in one shard. */
const ballastKeyPrefix = '{large}';

export const largeSnapshotNemesis: Nemesis = {
  name: 'large-snapshot',
  holdMs: [0, 1000],
  gapMs: [10_000, 30_000],
  isAlone: true,
  probe: ({ volumes }) =>
    Promise.resolve(
      typeof volumes === 'string' ? undefined : 'the volumes of power cuts are too small for it',
    ),
  inject: injectLargeSnapshot,
};

/** Identifies the shard, its leader's node, and the node of the follower that is down. */
interface SnapshotParticipants {
  readonly shard: number;
  readonly leader: number;
  readonly follower: number;
}

async function injectLargeSnapshot(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { cluster } = context;
  const { slots } = await cluster.admin.topology({ timeoutMs: 45_000 });
  const slot = slotOf(Buffer.from(ballastKeyPrefix));
  const shard = slots.find(({ first, last }) => slot >= first && slot <= last)?.shardId ?? 0;
  const leader = (await cluster.leaders()).get(shard);
  if (leader === undefined) return undefined;
  const voters = (await readReplicaStatus(context, leader, shard))?.voters ?? [];
  if (voters.length < 3) return undefined;
  const [follower] = reserveNodes(
    context,
    random.shuffled(voters.filter((node) => node !== leader)),
    1,
  );
  if (follower === undefined) return undefined;
  await cluster.kill(follower);
  const ballast = new Ballast(cluster.admin, ballastKeyPrefix, shardSizeMib);
  await ballast.fill();
  let snapshots = 0;
  return {
    what: `away for ${shardSizeMib} MiB of shard ${shard}`,
    target: formatNodeNames([follower]),
    heal: async () => {
      const done = new AbortController();
      const returned = restartFollowerAndCountSnapshots(context, {
        shard,
        leader,
        follower,
      }).finally(() => {
        done.abort();
      });
      [snapshots] = await Promise.all([
        returned,
        ballast.overwrite(writtenMibPerSecond, done.signal),
      ]);
      releaseNodes(context, [follower]);
    },
    verifyEffect: () => Promise.resolve(snapshots > 0),
  };
}

/** Starts the follower, waits until it has caught up, and returns the number of snapshots that it installed. */
async function restartFollowerAndCountSnapshots(
  context: NemesisContext,
  { shard, leader, follower }: SnapshotParticipants,
): Promise<number> {
  const { cluster, violations } = context;
  const installed = (): number =>
    readFileSync(cluster.node(follower).logFile, 'utf8')
      .split('\n')
      .filter((line) => line.includes('snapshot installed') && line.includes(`"group":${shard},`))
      .length;
  const before = installed();
  const first = await readReplicaStatus(context, leader, shard);
  let [last, silences] = [first, 0];
  cluster.startNode(follower);
  const hasCaughtUp = async (): Promise<boolean> => {
    const own = await readReplicaStatus(context, follower, shard);
    if (own?.restoring === false && own.appliedIndex >= (last?.commitIndex ?? Infinity))
      return true;
    const now = await readReplicaStatus(context, leader, shard);
    if (now === undefined) silences++;
    else last = now;
    return false;
  };
  const name = `large-snapshot: node ${follower} in shard ${shard}`;
  if (!(await pollUntil(catchUpMsMax, hasCaughtUp, 500)))
    violations.push(`${name} has not caught up within ${catchUpMsMax} ms`);
  const snapshots = installed() - before;
  const terms = 1 + (last?.term ?? 0) - (first?.term ?? 0);
  if (snapshots > terms) violations.push(`${name} needed ${snapshots} snapshots in ${terms} terms`);
  if (silences > 0) violations.push(`${name}: node ${leader} did not answer ${silences} times`);
  return snapshots;
}

async function readReplicaStatus(
  { cluster }: NemesisContext,
  node: number,
  shard: number,
): Promise<StatusReply['groups'][number] | undefined> {
  return (await cluster.status(node))?.groups.find(({ groupId }) => groupId === shard);
}
