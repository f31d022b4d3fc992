/**
 * Damages every kind of file in every way, on real nodes under writes. The place follows from the two, so
 * that the cells cover every pair of values. CI runs one cell, and the release suite all of them.
 */
import { expect } from 'chai';
import { cpSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { buildPreloadEnvironment, compileNativeHelper } from '../../../jepsen/native.js';
import { QuorateClient } from '../../../src/client/index.js';
import { processClock } from '../../../src/runtime/clock.js';
import { pollUntil } from '../../../src/runtime/retry.js';
import { itAtFullSize } from '../../support/cases.js';
import { withLoad, type StepPosition } from '../support/background-load.js';
import { bytes, leaderOf, text, withCluster, type Fixture } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';
import {
  expectValues,
  fillShard,
  readAt,
  sampleValue,
  setAutopilot,
  settle,
  smallFileFlags,
  waitMsMax,
} from './damaged-cluster.js';
import {
  faults,
  files,
  findInTables,
  inflict,
  type Fault,
  type FileKind,
  type Spot,
} from './file-faults.js';

const places = ['a leader', 'a follower', 'two nodes', 'the metadata group', 'a reader'] as const;

interface Cell {
  readonly file: FileKind;
  readonly fault: Fault;
  readonly place: (typeof places)[number];
}

/** In this cell the node must renew its state. */
const cellsOfCi: Partial<Record<FileKind, Fault>> = { "a table's data": 'EIO on reading' };

/** RocksDB cannot tell the loss of its newest log entries from a power cut, so those are merely replayed. */
const mustRenew = ({ file }: Cell): boolean => /table|MANIFEST|CURRENT/.test(file);
const mayStop = ({ file }: Cell): boolean => file === 'the Raft log' || file === 'the identity';

async function chooseNodes(
  { cluster, client }: Fixture,
  { place }: Cell,
): Promise<readonly number[]> {
  await client.changeCluster({ kind: 'setLeader', shard: 1, node: 1 });
  if (place === 'the metadata group') return [await leaderOf(cluster, 0)];
  if (place === 'a reader') return [(await cluster.addReader()).node];
  return place === 'two nodes' ? [2, 3] : [place === 'a leader' ? 1 : 2];
}

/** Finds a record in a table. The metadata group has the lowest keys, and so the first block of the oldest table. */
function findRecord(
  directory: string,
  { place }: Cell,
  value: Buffer | undefined,
): readonly Spot[] {
  const spots = findInTables(directory, sampleValue(value));
  return place === 'the metadata group' ? spots.map(({ path }) => ({ path, at: 100 })) : spots;
}

/** Stops the nodes together, keeps a copy of their files, damages them, and starts them again. */
async function damageNodes(
  fixture: Fixture,
  cell: Cell,
  nodes: readonly number[],
  values: ReadonlyMap<string, Buffer>,
): Promise<void> {
  const { cluster, directory: scratch } = fixture;
  if (cell.fault === 'EIO on reading')
    expect(await compileNativeHelper(scratch, 'bad-sector')).to.equal(undefined);
  await Promise.all(nodes.map((node) => cluster.terminate(node)));
  for (const node of nodes) {
    const { directory } = cluster.node(node);
    if (mayStop(cell)) cpSync(directory, join(scratch, `intact-${node}`), { recursive: true });
    const spots = files[cell.file](
      directory,
      findRecord(directory, cell, values.get(`{b}${5 * node}`)),
    );
    const sectors = inflict(cell.fault, spots, scratch);
    cluster.startNode(
      node,
      {},
      sectors === ''
        ? {}
        : { ...buildPreloadEnvironment(scratch, 'bad-sector'), BAD_SECTORS: sectors },
    );
  }
}

/**
 * Waits until each node has stopped or serves. Only damage to the Raft log or the identity may stop a
 * node, which must then name the remedy, and gets its files back.
 */
async function restartStoppedNodes(
  { cluster, directory: scratch }: Fixture,
  cell: Cell,
  nodes: readonly number[],
): Promise<void> {
  for (const node of nodes) {
    // `cluster.waitFor` would reject if one of the nodes has stopped, which some cells expect.
    const hasSettled = await pollUntil(
      processClock,
      { intervalMs: 50, timeoutMs: waitMsMax },
      async () => !cluster.isRunning(node) || (await cluster.status(node)) !== undefined,
    );
    if (!mayStop(cell)) cluster.assertRunning();
    if (!hasSettled)
      expect.fail(`node ${node} neither stops nor serves\n${await cluster.describe()}`);
    if (cluster.isRunning(node)) continue;
    expect(cluster.logTail(node)).to.match(/move (the|its|this node's) (data )?directory\s+away/i);
    const { directory } = cluster.node(node);
    rmSync(directory, { recursive: true });
    cpSync(join(scratch, `intact-${node}`), directory, { recursive: true });
    cluster.startNode(node);
  }
}

/** Reads every key from the damaged nodes. A node may fail while it restarts, but never gives a wrong value. */
async function readFromNodes(
  fixture: Fixture,
  nodes: readonly number[],
  values: ReadonlyMap<string, Buffer>,
): Promise<void> {
  for (const node of nodes)
    for (const [key, value] of values) {
      const [read] = await Promise.allSettled([readAt(fixture, node, key)]);
      if (read.status === 'fulfilled')
        expect(value.equals(read.value.kv?.value ?? bytes('')), key).to.equal(true);
    }
}

async function waitUntilWhole(
  { cluster }: Fixture,
  cell: Cell,
  nodes: readonly number[],
): Promise<void> {
  await cluster.waitFor('all nodes are intact', waitMsMax, async () => {
    const replies = await cluster.statuses();
    const isWhole = ({ nodeId, renewal, groups }: (typeof replies)[number]): boolean =>
      (renewal ? renewal.phase === 'done' : !(mustRenew(cell) && nodes.includes(nodeId))) &&
      groups.every(({ restoring, quarantine }) => !restoring && !quarantine);
    return replies.length === cluster.ids.length && replies.every(isWhole);
  });
  await cluster.waitUntilReady(waitMsMax);
}

async function runCell(fixture: Fixture, cell: Cell): Promise<void> {
  const { cluster } = fixture;
  const nodes = await chooseNodes(fixture, cell);
  const values = await fillShard(fixture, 130);
  await settle(fixture);
  await setAutopilot(fixture, 'on');
  // The writer uses the damaged shard, and the bystander the other one. No request of either may fail.
  const client = new QuorateClient({ endpoints: cluster.endpoints.slice(0, 3), timeoutMs: 50_000 });
  const write = async ({ worker, turn }: StepPosition): Promise<void> => {
    const key = bytes(worker === 0 ? '{b}counter' : '{a}counter');
    expect((await client.increment({ key, delta: 1 })).value).to.equal(turn + 1);
    expect(text((await client.get({ key })).kv?.value)).to.equal(String(turn + 1));
  };
  await withLoad({ perSecond: 20, workers: 2 }, write, async (load) => {
    await load.waitForSteps();
    await damageNodes(fixture, cell, nodes, values);
    await restartStoppedNodes(fixture, cell, nodes);
    await readFromNodes(fixture, nodes, values);
    // The daily check finds what no request has read.
    await client.changeCluster({ kind: 'setSetting', name: 'checkEveryMs', value: 5000 });
    await waitUntilWhole(fixture, cell, nodes);
    await load.waitForSteps();
  }).finally(() => client.close());
  await expectValues(fixture, values);
  await new QuorateCommand(cluster.endpoints).expect('cluster check', 0, /^ok: /);
  for (const { node, directory, logFile } of cluster.nodes) {
    expect(readdirSync(join(directory, 'state')).join()).to.not.include('replac');
    if (!nodes.includes(node)) expect(readFileSync(logFile, 'utf8')).to.not.include('renewing');
  }
}

describe('a damaged file loses no write, gives no wrong reply, and needs no person unless it holds votes:', function () {
  this.timeout(400_000);
  for (const [row, file] of (Object.keys(files) as FileKind[]).entries())
    for (const [column, fault] of faults.entries()) {
      const cell = { file, fault, place: places[(row + column) % places.length] ?? 'a leader' };
      (cellsOfCi[file] === fault ? it : itAtFullSize)(`${fault} in ${file}, on ${cell.place}`, () =>
        withCluster({ shards: 2, flags: smallFileFlags }, (fixture) => runCell(fixture, cell)),
      );
    }
});
