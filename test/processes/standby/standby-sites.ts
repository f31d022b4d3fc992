/** The steps that the tests of standby clusters share. */
import { inspect } from 'node:util';
import { Client, credentials } from '@grpc/grpc-js';
import { service as healthService } from 'grpc-health-check';
import { RedisClient, type RedisValue } from '../../support/redis-client.js';
import { parsePort } from '../../../src/testing/ports.js';
import { bytes, text } from '../support/fixture.js';
import { argv } from '../support/quorate-command.js';
import type { RecoverySites, Site } from '../support/recovery-sites.js';
import type { RunningCommand } from '../support/running-command.js';

export const waitMs = 120_000;

/** Starts the agent of a standby that has a replica of each shard on every node. */
export function follow(
  sites: RecoverySites,
  standby: Site,
  shards: number,
  flags: readonly string[] = [],
): RunningCommand {
  const layout = argv`--shards ${shards} --replicas ${standby.cluster.ids.length} --timeout 45s`;
  return sites.run(standby, argv`standby follow ${sites.location} ${layout} ${flags}`);
}

/** Returns the number of the point that the standby has applied, or 0. */
export async function readAppliedPoint({ client }: Site): Promise<number> {
  return (await client.topology()).standby?.applied?.point ?? 0;
}

export function waitUntilApplied(
  standby: Site,
  agent: RunningCommand,
  point: number,
): Promise<void> {
  return agent.waitFor(`point ${point} is applied`, async () => {
    return (await readAppliedPoint(standby)) >= point;
  });
}

export async function put({ client }: Site, key: string, value: string): Promise<void> {
  await client.put({ key: bytes(key), value: bytes(value) });
}

export async function get({ client }: Site, key: string): Promise<string | undefined> {
  return text((await client.get({ key: bytes(key) })).kv?.value);
}

/** Pipelines commands to the first node's plain port, or to its cluster port. */
export async function askRedis(
  { cluster }: Site,
  commands: readonly string[],
  port: 'redisPlainAddress' | 'redisAddress' = 'redisPlainAddress',
): Promise<readonly RedisValue[]> {
  const redis = new RedisClient(parsePort(cluster.node(1)[port] ?? ''));
  try {
    return await redis.askAll(commands);
  } finally {
    redis.close();
  }
}

/** Makes the replica on a server the leader of a shard, unless it is. */
export async function moveLeader(
  { cluster, client }: Site,
  shard: number,
  server: number,
): Promise<void> {
  const own = (await cluster.status(server))?.groups.find(({ groupId }) => groupId === shard);
  if (own === undefined) throw new Error(`server ${server} has no replica of shard ${shard}`);
  if (own.role !== 'leader')
    await client.transferLeader({ groupId: shard, toReplica: own.replicaId });
}

export async function waitUntilReady({ cluster }: Site, node: number): Promise<void> {
  const url = `http://${cluster.node(node).httpAddress}/readyz`;
  let answer = '';
  try {
    await cluster.waitFor(`node ${node} is ready`, waitMs, async () => {
      answer = await fetch(url).then((reply) => reply.text(), inspect);
      return answer.trim() === 'ready';
    });
  } catch (cause) {
    throw new Error(`the last answer of ${url} was: ${answer}`, { cause });
  }
}

/** Returns the status that grpc.health.v1 reports for a service of the first node. */
export async function checkHealth({ cluster }: Site, service: string): Promise<string | undefined> {
  const check = healthService['Check'];
  if (check === undefined) throw new Error('the health service has no Check');
  const client = new Client(cluster.node(1).clientAddress, credentials.createInsecure());
  return new Promise<string | undefined>((resolve, reject) => {
    client.makeUnaryRequest(
      check.path,
      (request: object) => check.requestSerialize(request),
      (reply: Buffer) => check.responseDeserialize(reply) as { status: string },
      { service },
      (error, reply) => (error ? reject(error) : resolve(reply?.status)),
    );
  }).finally(() => client.close());
}
