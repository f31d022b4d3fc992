/**
 * Checks that calls between nodes arrive during or after a fault of names. Other faults overlap with
 * these checks and may fail any single request, so each request must succeed once before a deadline.
 * A node whose name is silent is dead for the whole of its fault, so nothing is expected of it.
 */
import { randomUUID } from 'node:crypto';
import { Redis } from 'ioredis';
import type { StatusReply, TopologyReply } from '../../src/client/index.js';
import { findKeyPerShard } from '../final-checks.js';
import type { NodeNames } from '../node-names.js';
import { pollUntil, sleep } from '../shell.js';
import { tryRequest, type NemesisContext } from './nemesis.js';

export const progressTimeoutMs = 60_000;
export const metadataGroup = 0;
const requestTimeoutMs = 10_000;
const roundPauseMs = 500;
/** A round of messages ends after this time, even if some have not arrived. */
const deliveryTimeoutMs = 3000;
/** The subscribers listen for this long after the last expected message, to notice duplicates. */
const duplicateWaitMs = 500;
/** The rounds of writes alternate between this many keys per shard, because a migration can block a slot. */
const keysPerShard = 4;

export interface CheckResult {
  readonly problems: readonly string[];
  /** The number of requests that have succeeded. */
  readonly checked: number;
}

export function hasLivingMajority(voters: readonly number[], dead: readonly number[]): boolean {
  return 2 * voters.filter((node) => !dead.includes(node)).length > voters.length;
}

/** Returns the voters of each Raft group, according to its most advanced replica. */
export function findVotersByGroup(
  statuses: readonly Pick<StatusReply, 'groups'>[],
): ReadonlyMap<number, readonly number[]> {
  const replicas = statuses.flatMap(({ groups }) => groups);
  replicas.sort((a, b) => a.appliedIndex - b.appliedIndex);
  return new Map(replicas.map(({ groupId, voters }) => [groupId, voters]));
}

/**
 * Lists the groups that are in the middle of a membership change. Such a group also needs a majority
 * of its former voters, which the status does not name.
 */
export function listChangingGroups(
  statuses: readonly Pick<StatusReply, 'groups'>[],
): readonly number[] {
  return statuses
    .flatMap(({ groups }) => groups)
    .filter((each) => !each.membershipCommitted || each.voterReplicas.length > each.voters.length)
    .map(({ groupId }) => groupId);
}

/** Checks that every living node accepts a SET of this size for every shard that has a majority. */
export async function checkWrites(
  context: NemesisContext,
  names: NodeNames,
  valueBytes: number,
): Promise<CheckResult> {
  const { cluster } = context;
  const value = Buffer.alloc(valueBytes, 'x');
  const accepted = new Set<string>();
  let topology: TopologyReply | undefined;
  let failures: string[] = [];
  let round = 0;
  const runRound = async (): Promise<boolean> => {
    const dead = names.silentNodes;
    const living = context.nodes.filter((node) => !dead.includes(node));
    const statuses = await cluster.statuses();
    const [votersByGroup, changing] = [findVotersByGroup(statuses), listChangingGroups(statuses)];
    const isExcused = (group: number): boolean => {
      const voters = votersByGroup.get(group) ?? [];
      if (dead.length > 0 && changing.includes(group)) return true;
      return voters.length > 0 && !hasLivingMajority(voters, dead);
    };
    if (isExcused(metadataGroup)) return true;
    const topologies = await Promise.all(
      living.map((node) => tryRequest(() => cluster.fetchTopology(node))),
    );
    for (const each of topologies)
      if (each !== undefined && each.version > (topology?.version ?? 0)) topology = each;
    failures = topology === undefined ? ['no node returned the topology'] : [];
    if (topology === undefined) return false;
    const keys = findKeyPerShard(topology, `names-${valueBytes}-${round++ % keysPerShard}`);
    const writeThrough = async (node: number): Promise<void> => {
      for (const [shard, key] of keys) {
        const write = `a SET of ${valueBytes} bytes for shard ${shard} at node ${node}`;
        if (accepted.has(write) || isExcused(shard)) continue;
        const redis = createConnection(context, node);
        try {
          await redis.set(key, value);
          accepted.add(write);
        } catch (error) {
          failures.push(`${write} failed for ${progressTimeoutMs} ms: ${String(error)}`);
          // The other shards wait for the next round, so that a round takes at most one timeout.
          return;
        } finally {
          redis.disconnect();
        }
      }
    };
    await Promise.all(living.map(writeThrough));
    return failures.length === 0;
  };
  const hasPassed = await pollUntil(progressTimeoutMs, runRound, roundPauseMs);
  return { problems: hasPassed ? [] : failures, checked: accepted.size };
}

/** Records which messages the subscriber of each node has received. */
export class DeliveryLog {
  /** Describes each route on which a message has arrived more than once. */
  readonly duplicates = new Set<string>();
  private readonly deliveries = new Set<string>();
  private readonly workingRoutes = new Set<string>();

  get workingRouteCount(): number {
    return this.workingRoutes.size;
  }

  /** Each node publishes one message per round. */
  record(round: number, from: number, to: number): void {
    const route = formatRoute(from, to);
    if (this.deliveries.has(`${round} ${route}`)) this.duplicates.add(route);
    this.deliveries.add(`${round} ${route}`);
    this.workingRoutes.add(route);
  }

  /** Describes the routes between these nodes on which no message has arrived. */
  listMissingRoutes(nodes: readonly number[]): readonly string[] {
    const routes = nodes.flatMap((from) => nodes.map((to) => formatRoute(from, to)));
    return routes.filter((route) => !this.workingRoutes.has(route));
  }
}

const formatRoute = (from: number, to: number): string => `from node ${from} to node ${to}`;

/** Checks that a PUBLISH at each living node reaches a subscriber of every one, and never twice. */
export async function checkMessages(
  context: NemesisContext,
  names: NodeNames,
): Promise<CheckResult> {
  const channel = `names-${randomUUID()}`;
  const log = new DeliveryLog();
  const listLiving = (): readonly number[] =>
    context.nodes.filter((node) => !names.silentNodes.includes(node));
  const isComplete = (): boolean => log.listMissingRoutes(listLiving()).length === 0;
  let errors: string[] = [];
  let round = 0;
  const runRound = async (): Promise<boolean> => {
    round++;
    const clients = listLiving().map((node) => ({
      node,
      subscriber: createConnection(context, node),
      publisher: createConnection(context, node),
    }));
    for (const { node, subscriber } of clients)
      subscriber.on('message', (_channel: string, message: string) => {
        const [sentInRound = 0, from = 0] = message.split(' ').map(Number);
        log.record(sentInRound, from, node);
      });
    const subscribed = await Promise.allSettled(
      clients.map(({ subscriber }) => subscriber.subscribe(channel)),
    );
    const published = await Promise.allSettled(
      clients.map(({ node, publisher }) => publisher.publish(channel, `${round} ${node}`)),
    );
    errors = [...subscribed, ...published].flatMap((result) =>
      result.status === 'rejected' ? `a request of the last round failed: ${result.reason}` : [],
    );
    await pollUntil(deliveryTimeoutMs, isComplete);
    await sleep(duplicateWaitMs);
    for (const { subscriber, publisher } of clients) {
      subscriber.disconnect();
      publisher.disconnect();
    }
    return isComplete();
  };
  const hasPassed = await pollUntil(progressTimeoutMs, runRound, roundPauseMs);
  const losses = log
    .listMissingRoutes(listLiving())
    .map((route) => `no message ${route} arrived within ${progressTimeoutMs} ms`);
  const duplicates = [...log.duplicates].map((route) => `a message ${route} arrived twice`);
  const problems = hasPassed ? duplicates : [...duplicates, ...losses, ...errors];
  return { problems, checked: log.workingRouteCount };
}

/** Connects to the plain Redis port at a node's management address. The client resends nothing. */
function createConnection({ cluster }: NemesisContext, node: number): Redis {
  const redis = new Redis(`redis://${cluster.node(node).redisPlainAddress}`, {
    retryStrategy: () => null,
    enableReadyCheck: false,
    commandTimeout: requestTimeoutMs,
  });
  // A connection error also rejects the pending command, whose caller reports it.
  redis.on('error', () => undefined);
  return redis;
}
