/**
 * Injects clock faults with libfaketime. Either a node's wall clock jumps, or all its clocks drift,
 * within the bound that leases tolerate. The clients' clock is never changed, because it timestamps
 * the history.
 */
import { readdirSync, writeFileSync } from 'node:fs';
import { get } from 'node:http';
import { join } from 'node:path';
import {
  tryRequest,
  releaseNodes,
  formatNodeNames,
  pickRandomLeader,
  reserveNodes,
  type Fault,
  type NemesisContext,
  type Nemesis,
} from './nemesis.js';
import type { Random } from '../random.js';
import { sleep, pollUntil } from '../shell.js';
import { encodeUtf8 } from '../workloads/workload.js';

const clockOffsetsSeconds = ['+7200', '-7200', '+45', '-45', '+2', '-2'] as const;
/**
 * The clock speeds to inject, all of which leader leases must tolerate. A lease lasts 60 % of an
 * election timeout. With the leader's clock rate at 0.85 and a follower's at 1.2, the lease still
 * expires before another node can be elected: 0.6 / 0.85 < 1 / 1.2.
 */
const clockRates = [0.85, 0.9, 1.1, 1.2] as const;

const clockNemesisBase = {
  holdMs: [3000, 9000] as const,
  gapMs: [3000, 9000] as const,
  probe: () =>
    Promise.resolve(
      findLibfaketime() === undefined ? 'no libfaketime (Debian package faketime)' : undefined,
    ),
  environmentOf: (folder: string, node: number): Readonly<Record<string, string>> => {
    writeClockOffset(folder, node, '+0');
    return {
      LD_PRELOAD: findLibfaketime() ?? '',
      FAKETIME_TIMESTAMP_FILE: resolveClockFile(folder, node),
      FAKETIME_CACHE_DURATION: '1',
      // Only the wall clock jumps, because the kernel never sets the monotonic clock.
      FAKETIME_DONT_FAKE_MONOTONIC: '1',
      DONT_FAKE_MONOTONIC: '1',
    };
  },
};

export const clockStepNemesis: Nemesis = {
  ...clockNemesisBase,
  name: 'clock-step',
  inject: injectClockStep,
};
export const clockRateNemesis: Nemesis = {
  ...clockNemesisBase,
  name: 'clock-rate',
  inject: injectClockDrift,
};
/**
 * This fault runs exclusively, because another fault could make a second clock wrong, or leave no
 * majority.
 */
export const clockMinorityNemesis: Nemesis = {
  ...clockNemesisBase,
  name: 'clock-minority',
  isAlone: true,
  inject: injectMinorityClockJump,
};

const clockAheadSeconds = 7200;
/**
 * The TTL of the test keys. It is longer than the fault lasts, but shorter than the clock jump, so
 * the keys expire only if the shard trusts the wrong clock.
 */
const ttlMs = 1_800_000;

/**
 * Kills one voter of a shard, and transfers leadership to another voter whose clock is ahead. No
 * key may expire early.
 */
async function injectMinorityClockJump(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { cluster, folder } = context;
  const { admin } = cluster;
  const topology = await tryRequest(() => admin.topology());
  const shards = topology?.shards.filter(({ nodes }) => nodes.length >= 3) ?? [];
  if (shards.length === 0) return undefined;
  const { shardId, nodes } = random.pick(shards);
  const leader = (await cluster.leaders()).get(shardId);
  const followers = nodes.filter((node) => node !== leader && cluster.isRunning(node));
  const taken = reserveNodes(context, random.shuffled(followers), 2);
  const [wrong, down] = taken;
  if (wrong === undefined || down === undefined) {
    releaseNodes(context, taken);
    return undefined;
  }
  // With 64 keys, every shard is likely to get some.
  const keys = Array.from({ length: 64 }, (_, n) => `ttl-${n}`);
  const puts = keys.map((key) =>
    tryRequest(() => admin.put({ key: encodeUtf8(key), value: encodeUtf8(''), ttlMs })),
  );
  const stored = (await Promise.all(puts)).flatMap((reply, n) => (reply ? (keys[n] ?? []) : []));
  await cluster.kill(down);
  const wasOff = await stepClock(context, wrong, `+${clockAheadSeconds}`);
  const groups = (await cluster.status(wrong))?.groups;
  const toReplica = groups?.find(({ groupId }) => groupId === shardId)?.replicaId ?? 0;
  const moved = await tryRequest(() =>
    admin.transferLeader({ groupId: shardId, toReplica }, { timeoutMs: 5000 }),
  );
  return {
    what: `wall clock of the new leader of shard ${shardId} is ${clockAheadSeconds} s ahead, node ${down} is down:`,
    target: formatNodeNames([wrong]),
    heal: () => {
      writeClockOffset(folder, wrong, '+0');
      cluster.startNode(down);
      releaseNodes(context, taken);
      return Promise.resolve();
    },
    verifyEffect: async () => {
      const wasRead = await checkKeysHaveNotExpired(context, stored);
      return wasRead && wasOff && moved?.leaderNode === wrong;
    },
  };
}

/**
 * Records a violation if a key has expired. Returns true if there were keys and all reads
 * succeeded.
 */
async function checkKeysHaveNotExpired(
  { cluster, violations }: NemesisContext,
  keys: readonly string[],
): Promise<boolean> {
  const replies = await Promise.all(
    keys.map((key) => tryRequest(() => cluster.admin.get({ key: encodeUtf8(key) }))),
  );
  const gone = replies.filter((reply) => reply !== undefined && reply.kv === undefined).length;
  if (gone > 0)
    violations.push(
      `${gone} of ${keys.length} keys with a TTL of ${ttlMs} ms expired early, with one wrong clock`,
    );
  return keys.length > 0 && !replies.includes(undefined);
}

/**
 * Sets the offset of a node's clock in seconds, and returns whether the node reports the new time.
 */
function stepClock(
  { cluster, folder }: NemesisContext,
  node: number,
  by: string,
): Promise<boolean> {
  writeClockOffset(folder, node, by);
  const isOff = async (): Promise<boolean> => {
    const shown = await readWallClock(cluster.node(node).httpAddress);
    return shown !== undefined && Math.abs(shown - Date.now()) > (Math.abs(Number(by)) * 1000) / 2;
  };
  return pollUntil(4000, isOff, 200);
}

async function injectClockStep(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { folder } = context;
  const [node] = reserveNodes(context, await listCandidateNodes(context, random), 1);
  if (node === undefined) return undefined;
  const by = random.pick(clockOffsetsSeconds);
  const wasOff = await stepClock(context, node, by);
  return {
    what: `wall clock steps by ${by} s`,
    target: formatNodeNames([node]),
    heal: () => {
      writeClockOffset(folder, node, '+0');
      releaseNodes(context, [node]);
      return Promise.resolve();
    },
    verifyEffect: () => Promise.resolve(wasOff),
  };
}

/**
 * Restarts a node with a faster or slower clock, because the rate is fixed when a process starts.
 */
async function injectClockDrift(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { cluster } = context;
  const [node] = reserveNodes(context, await listCandidateNodes(context, random), 1);
  if (node === undefined) return undefined;
  const rate = random.pick(clockRates);
  await cluster.kill(node);
  cluster.startNode(
    node,
    {},
    {
      FAKETIME: `+0 x${rate}`,
      FAKETIME_TIMESTAMP_FILE: '/nonexistent',
      FAKETIME_DONT_FAKE_MONOTONIC: '0',
      DONT_FAKE_MONOTONIC: '0',
    },
  );
  await pollUntil(15_000, async () => (await cluster.status(node)) !== undefined, 100);
  const measured = await measureClockRate(context, node);
  return {
    what: `time runs at ${rate}`,
    target: formatNodeNames([node]),
    heal: async () => {
      await cluster.kill(node);
      cluster.startNode(node);
      releaseNodes(context, [node]);
    },
    verifyEffect: () =>
      Promise.resolve(measured !== undefined && Math.abs(measured - rate) < Math.abs(1 - rate) / 2),
  };
}

/** Measures how fast the node's uptime grows relative to this process's clock. */
async function measureClockRate(
  { cluster }: NemesisContext,
  node: number,
): Promise<number | undefined> {
  const look = async (): Promise<readonly [number, number] | undefined> => {
    const reply = await cluster.status(node);
    return reply === undefined ? undefined : [reply.uptimeMs, performance.now()];
  };
  const first = await look();
  await sleep(2000);
  const second = await look();
  if (first === undefined || second === undefined) return undefined;
  return (second[0] - first[0]) / (second[1] - first[1]);
}

async function listCandidateNodes(
  context: NemesisContext,
  random: Random,
): Promise<readonly number[]> {
  const leader = random.chance(0.6) ? await pickRandomLeader(context, random) : undefined;
  const wanted = leader === undefined ? random.shuffled(context.nodes) : [leader];
  return wanted.filter((node) => context.cluster.isRunning(node));
}

/**
 * Reads a node's wall clock from the Date header of an HTTP response. Returns undefined if the node
 * does not answer.
 */
function readWallClock(address: string): Promise<number | undefined> {
  return new Promise((resolve) => {
    const request = get(
      `http://${address}/healthz`,
      { timeout: 2000, agent: false },
      (response) => {
        response.resume();
        resolve(Date.parse(response.headers.date ?? ''));
      },
    );
    request.on('timeout', () => request.destroy());
    request.on('error', () => {
      resolve(undefined);
    });
  });
}

function resolveClockFile(folder: string, node: number): string {
  return join(folder, `clock-${node}`);
}

function writeClockOffset(folder: string, node: number, offset: string): void {
  writeFileSync(resolveClockFile(folder, node), `${offset}\n`);
}

/** Finds libfaketime, which Debian installs in an architecture-specific directory. */
function findLibfaketime(): string | undefined {
  const folders = ['/usr/lib', '/usr/local/lib'].flatMap((root) =>
    listDirectory(root).map((name) => join(root, name, 'faketime')),
  );
  const found = [...folders, '/usr/lib/faketime', '/usr/local/lib/faketime'].find((folder) =>
    listDirectory(folder).includes('libfaketimeMT.so.1'),
  );
  return found === undefined ? undefined : join(found, 'libfaketimeMT.so.1');
}

function listDirectory(folder: string): readonly string[] {
  try {
    return readdirSync(folder);
  } catch {
    return [];
  }
}
