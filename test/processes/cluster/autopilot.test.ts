/** Lets real nodes, started as operators start them, grow and shrink without a command. */
import { expect } from 'chai';
import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { fetchClusterOverview } from '../../../src/cli/cluster/cluster-overview.js';
import { connect, QuorateClient } from '../../../src/client/index.js';
import type { ClusterOverview } from '../../../src/overview/overview.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import { checkLinearizable, HistoryRecorder, registerModel } from '../../../src/testing/index.js';
import { SimRandom } from '../../sim/random.js';
import { chooseSize, isFullSize } from '../../support/cases.js';
import { testSeed } from '../../support/property-seed.js';
import { startLoadForEach, type BackgroundLoad } from '../support/background-load.js';
import { bytes, text } from '../support/fixture.js';
import { prefixOf } from '../support/migrating.js';
import { argv } from '../support/quorate-command.js';
import { SeedNodes } from '../support/seed-nodes.js';

const zones = 'abcabc';
/**
 * Merges stop at two shards per node. The small size therefore splits and merges on three nodes,
 * which needs half as many shards, and the other nodes join afterwards.
 */
const { earlyNodes, valueBytes, fewKeys, manyKeys, shardsAfterSplits } = chooseSize({
  small: { earlyNodes: 3, valueBytes: 16 * KiB, fewKeys: 35, manyKeys: 350, shardsAfterSplits: 8 },
  full: { earlyNodes: 6, valueBytes: 2 * KiB, fewKeys: 550, manyKeys: 5500, shardsAfterSplits: 16 },
});
const value = randomBytes(valueBytes);
/**
 * A split costs in proportion to the slots that it moves, and takes them from the end until it has
 * half of the bytes. The small size therefore keeps its keys in the last slots.
 */
const firstUsedSlot = chooseSize({ small: slotCount - 512, full: 0 });
const dataKeys = listKeys('data', manyKeys);
const registerKeys = listKeys('register', 64);
/** One shard at the start needs few new replicas, and slow ticks make the long waits cheap. */
const sizeFlags = chooseSize({
  small: argv`--bootstrap-shards 1 --tick-ms 100 --election-ticks 10`,
  full: [],
});
/** A phase has many actions, so it fails only if the topology has not changed for this long. */
const stallMsMax = 90_000;
/** These settings only shrink sizes and waiting times, and ignore how full this machine's disk is. */
const settings = {
  shardMibMax: 1,
  spreadAfterMs: 1000,
  mergeAfterMs: 1000,
  replaceAfterMs: 15_000,
  diskPercentMax: 100,
};

function listKeys(prefix: string, count: number): readonly string[] {
  const keys: string[] = [];
  for (let n = 0; keys.length < count; n++)
    if (slotOf(bytes(`${prefix}-${n}`)) >= firstUsedSlot) keys.push(`${prefix}-${n}`);
  return keys;
}

describe('a cluster that runs itself', function () {
  this.timeout(900_000);
  let nodes: SeedNodes;
  const recorder = new HistoryRecorder();
  let client: QuorateClient;
  let load: BackgroundLoad | undefined;

  function start(node: number): void {
    nodes.start(node, [
      ...nodes.seeds(1),
      '--bootstrap',
      '--labels',
      `zone=${zones[node]}`,
      '--memory-mib',
      '1024',
      ...sizeFlags,
    ]);
  }

  function startRegisterLoad(): BackgroundLoad {
    const users = [1, 2, 3].map((id) => ({ id, random: new SimRandom(testSeed + id) }));
    return startLoadForEach(
      users,
      chooseSize({ small: 6, full: 25 }),
      async ({ id, random }, turn) => {
        const key = registerKeys[random.integer(0, 63)] ?? '';
        const written = `${id}-${turn}`;
        await (turn % 2 === 0
          ? recorder.record({ client: id, op: 'write', key, value: written }, () =>
              client.put({ key: bytes(key), value: bytes(written) }),
            )
          : recorder.record({ client: id, op: 'read', key }, async () => {
              const { kv } = await client.get({ key: bytes(key) });
              return kv ? text(kv.value) : null;
            }));
      },
    );
  }

  async function forKeys(
    from: number,
    to: number,
    use: (key: Uint8Array) => Promise<unknown>,
  ): Promise<void> {
    for (let first = from; first < to; first += 110)
      await Promise.all(
        dataKeys.slice(first, Math.min(first + 110, to)).map((key) => use(bytes(key))),
      );
  }

  async function changeSettings(values: Readonly<Record<string, number>>): Promise<void> {
    for (const [name, setting] of Object.entries(values))
      await client.changeCluster({ kind: 'setSetting', name, value: setting });
  }

  const findAutopilot = ({ nodes: all }: ClusterOverview): object | undefined =>
    all
      .flatMap(({ reply }) => reply?.autopilot ?? [])
      .map(({ nextAction, waitingFor }) => ({ nextAction, waitingFor }))[0];

  async function waitUntil(
    isDone: (overview: ClusterOverview) => boolean,
  ): Promise<ClusterOverview> {
    for (let [version, deadline] = [0, 0]; ; await sleep(500)) {
      const overview = await fetchClusterOverview(client);
      if (overview.topology.version > version)
        [version, deadline] = [overview.topology.version, Date.now() + stallMsMax];
      if (isDone(overview)) return overview;
      if (Date.now() > deadline)
        expect.fail(
          JSON.stringify([findAutopilot(overview), overview.topology.operations.slice(-5)]),
        );
    }
  }

  /** Waits until all groups are complete, and the autopilot has had nothing to do for three samples. */
  function settle(isReached: (overview: ClusterOverview) => boolean): Promise<ClusterOverview> {
    let busyAtMs = Date.now();
    return waitUntil((overview) => {
      const isIdle = Object.values(findAutopilot(overview) ?? ['no leader']).join('') === '';
      const isComplete = overview.groups.every(({ problem }) => problem === '');
      if (!isIdle || !isComplete || !isReached(overview)) busyAtMs = Date.now();
      return Date.now() - busyAtMs > 3000;
    });
  }

  function expectSpread({ groups, topology }: ClusterOverview): void {
    const hasAllNodes = topology.nodes.length === zones.length;
    for (const { name, nodes: ids, id } of groups) {
      const perZone = Array.from(
        'abc',
        (zone) => ids.filter((node) => zones[node - 1] === zone).length,
      );
      expect(perZone, name).to.have.members(id === 0 && hasAllNodes ? [2, 2, 1] : [1, 1, 1]);
    }
  }

  /** The nodes join in turn, so that their ids follow their numbers. */
  async function grow(from: number, to: number): Promise<void> {
    for (let node = from; node < to; node++) {
      start(node);
      await nodes.ready(node);
    }
    expectSpread(
      await settle(({ topology }) => topology.shards.every(({ replication }) => replication === 3)),
    );
  }

  after(async () => {
    load?.abort();
    client.close();
    await nodes.close();
  });

  it('grows from one node to six, splits, merges and loses a zone, and fails no request', async () => {
    nodes = new SeedNodes();
    await nodes.choosePorts(zones.length);
    client = new QuorateClient({ endpoints: Array.from(zones, (_, node) => nodes.address(node)) });
    start(0);
    await nodes.ready(0);
    await changeSettings(settings);
    // This value keeps the shard with the unused slots from being the smallest, which a merge would move.
    if (!isFullSize) await client.put({ key: bytes(prefixOf(0)), value: randomBytes(192 * KiB) });
    await forKeys(0, fewKeys, (key) => client.put({ key, value }));
    load = startRegisterLoad();

    await grow(1, earlyNodes);

    // Few keys divide evenly only once all are written, and their split must last until the kill.
    if (!isFullSize) await changeSettings({ spreadMax: 0, migrationBytesPerSecond: 64 * KiB });
    await forKeys(fewKeys, manyKeys, (key) => client.put({ key, value }));
    if (!isFullSize) await changeSettings({ spreadMax: 1 });
    const splitting = await waitUntil(
      ({ topology, groups }) =>
        groups[0]?.leader !== undefined &&
        topology.migrations.some(({ state }) => state === 'running'),
    );
    const metadataLeader = (splitting.groups[0]?.leader?.node ?? 0) - 1;
    await nodes.kill(metadataLeader);
    start(metadataLeader);
    if (!isFullSize) await changeSettings({ migrationBytesPerSecond: 32 * MiB });
    const grown = await settle(({ groups }) =>
      groups.every(({ leader }) => (leader?.status.bytes ?? 0) <= MiB),
    );
    expect(grown.topology.shards).to.have.length(shardsAfterSplits);
    expectSpread(grown);

    // A merge drops the history of a shard, which a connected watcher must not notice.
    const watching = connect({ endpoints: [nodes.address(1)] });
    const watch = watching.namespace('register-').watch();
    const eventKinds = new Set<string>();
    const watched = (async (): Promise<void> => {
      for await (const { kind } of watch) eventKinds.add(kind);
    })();
    try {
      await watch.ready;
      await forKeys(fewKeys, manyKeys, (key) => client.delete({ key }));
      expectSpread(await settle(({ topology }) => topology.shards.length === 2 * earlyNodes));
    } finally {
      watch.close();
      await watched;
      watching.close();
    }
    expect([...eventKinds])
      .to.include('put')
      .and.not.include('reset');

    if (earlyNodes < zones.length) await grow(earlyNodes, zones.length);
    await nodes.kill(0, 3);
    await settle(({ groups }) =>
      groups.every(({ nodes: ids }) => !ids.includes(1) && !ids.includes(4)),
    );
    await forKeys(0, fewKeys, async (key) => {
      expect((await client.get({ key })).kv?.value).to.deep.equal(value);
    });

    await load.waitForSteps();
    await load.stop();
    expect(recorder.history.filter(({ status }) => status !== 'ok')).to.deep.equal([]);
    checkLinearizable(recorder.history, registerModel);
  });
});
