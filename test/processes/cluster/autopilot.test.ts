/** Lets real nodes, started as operators start them, grow and shrink without a command. */
import { expect } from 'chai';
import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { MiB } from '../../../src/runtime/bytes.js';
import { fetchClusterOverview } from '../../../src/cli/cluster/cluster-overview.js';
import { connect, QuorateClient } from '../../../src/client/index.js';
import type { ClusterOverview } from '../../../src/overview/overview.js';
import { checkLinearizable, HistoryRecorder, registerModel } from '../../../src/testing/index.js';
import { SimRandom } from '../../sim/random.js';
import { testSeed } from '../../support/property-seed.js';
import { startLoadForEach, type BackgroundLoad } from '../support/background-load.js';
import { bytes, text } from '../support/fixture.js';
import { SeedNodes } from '../support/seed-nodes.js';

const zones = 'abcabc';
const value = randomBytes(2048);
const [fewKeys, manyKeys] = [550, 5500];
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
    ]);
  }

  function startRegisterLoad(): BackgroundLoad {
    const users = [1, 2, 3].map((id) => ({ id, random: new SimRandom(testSeed + id) }));
    return startLoadForEach(users, 25, async ({ id, random }, turn) => {
      const key = `register-${random.integer(0, 63)}`;
      const written = `${id}-${turn}`;
      await (turn % 2 === 0
        ? recorder.record({ client: id, op: 'write', key, value: written }, () =>
            client.put({ key: bytes(key), value: bytes(written) }),
          )
        : recorder.record({ client: id, op: 'read', key }, async () => {
            const { kv } = await client.get({ key: bytes(key) });
            return kv ? text(kv.value) : null;
          }));
    });
  }

  async function forKeys(
    from: number,
    to: number,
    use: (key: Uint8Array) => Promise<unknown>,
  ): Promise<void> {
    for (let first = from; first < to; first += 110)
      await Promise.all(Array.from({ length: 110 }, (_, at) => use(bytes(`data-${first + at}`))));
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

  function expectSpread({ groups }: ClusterOverview): void {
    for (const { name, nodes: ids, id } of groups) {
      const perZone = Array.from(
        'abc',
        (zone) => ids.filter((node) => zones[node - 1] === zone).length,
      );
      expect(perZone, name).to.have.members(id === 0 ? [2, 2, 1] : [1, 1, 1]);
    }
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
    for (const [name, setting] of Object.entries(settings))
      await client.changeCluster({ kind: 'setSetting', name, value: setting });
    await forKeys(0, fewKeys, (key) => client.put({ key, value }));
    load = startRegisterLoad();

    // The nodes join in turn, so that their ids follow their numbers.
    for (let node = 1; node < zones.length; node++) {
      start(node);
      await nodes.ready(node);
    }
    expectSpread(
      await settle(({ topology }) => topology.shards.every(({ replication }) => replication === 3)),
    );

    await forKeys(fewKeys, manyKeys, (key) => client.put({ key, value }));
    const splitting = await waitUntil(
      ({ topology, groups }) =>
        groups[0]?.leader !== undefined &&
        topology.migrations.some(({ state }) => state === 'running'),
    );
    const metadataLeader = (splitting.groups[0]?.leader?.node ?? 0) - 1;
    await nodes.kill(metadataLeader);
    start(metadataLeader);
    const grown = await settle(({ groups }) =>
      groups.every(({ leader }) => (leader?.status.bytes ?? 0) <= MiB),
    );
    expect(grown.topology.shards).to.have.length(16);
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
      expectSpread(await settle(({ topology }) => topology.shards.length === 2 * zones.length));
    } finally {
      watch.close();
      await watched;
      watching.close();
    }
    expect([...eventKinds])
      .to.include('put')
      .and.not.include('reset');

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
