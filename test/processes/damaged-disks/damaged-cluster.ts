/** A cluster whose nodes have tables on disk, and the steps that the tests of damaged disks share. */
import { expect } from 'chai';
import { randomBytes } from 'node:crypto';
import { join } from 'node:path';
import { ReadLevel, type GetReply } from '../../../proto/messages.js';
import { autopilotModes } from '../../../src/config/autopilot.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { rpc } from '../../../src/wire/rpc.js';
import { RocksEngine } from '../../../storage/index.js';
import { bytes, type Fixture } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';
import { findInTables, inflict } from './file-faults.js';

export const waitMsMax = 120_000;

/** With these options a few MiB fill several tables and log segments, and a rebuild needs a snapshot. */
export const smallFileFlags = {
  'engine-memory-mib': '16',
  'log-kept-mib': '1',
  'segment-mib': '1',
};

/** The slot of the tag {b} belongs to the first of two shards. Each value fills a block of its own. */
export async function fillShard(
  { client }: Fixture,
  count: number,
  tag = 'b',
): Promise<Map<string, Buffer>> {
  const values = new Map(
    Array.from({ length: count }, (_, n) => [`{${tag}}${n}`, randomBytes(40_000)]),
  );
  for (const [key, value] of values) await client.put({ key: bytes(key), value });
  return values;
}

export const sampleValue = (value: Buffer = expect.fail('no such value')): Buffer =>
  value.subarray(value.length / 2, value.length / 2 + 32);

export function setAutopilot({ client }: Fixture, mode: 'on' | 'off'): Promise<unknown> {
  return client.changeCluster({
    kind: 'setSetting',
    name: 'autopilot',
    value: autopilotModes.indexOf(mode),
  });
}

/** Reads a key at a level that lets the node answer from its own replica. */
export function readAt({ cluster, client }: Fixture, node: number, key: string): Promise<GetReply> {
  const request = { key: bytes(key), level: ReadLevel.AT_LEAST };
  return client.at(cluster.node(node).clientAddress, rpc.get, request, {});
}

export async function expectValues(
  { client }: Fixture,
  values: ReadonlyMap<string, Buffer>,
): Promise<void> {
  for (const [key, value] of values)
    expect(
      value.equals((await client.get({ key: bytes(key) })).kv?.value ?? bytes('')),
      key,
    ).to.equal(true);
}

/** Makes every replica apply all writes so far. */
export async function settle({ cluster }: Fixture): Promise<void> {
  await new QuorateCommand(cluster.endpoints).expect('cluster check', 0, /^ok/);
}

/** Restarts a node with a flipped bit in a value. Its engine must have had no more than one table. */
export async function flipBitInValue(
  fixture: Fixture,
  node: number,
  value: Buffer | undefined,
): Promise<void> {
  const { cluster } = fixture;
  const { directory } = cluster.node(node);
  await cluster.terminate(node);
  // Opening the engine moves its WAL into a table.
  await (
    await RocksEngine.open({ directory: join(directory, 'state'), memoryBytesMax: 256 * MiB })
  ).close();
  inflict('a flipped bit', findInTables(directory, sampleValue(value)), fixture.directory);
  cluster.startNode(node);
  await cluster.waitUntilReady(waitMsMax);
}
