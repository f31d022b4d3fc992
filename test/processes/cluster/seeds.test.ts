/** Runs `quorate server --seeds` as operators do: the same command on every node. */
import { expect } from 'chai';
import { supportedClusterLevel } from '../../../src/config/level.js';
import { QuorateClient, type ClientOptions } from '../../../src/client/index.js';
import { Identity } from '../../../src/config/identity.js';
import { makeDirectoryDurably } from '../../../src/config/durable-file.js';
import { messageOf } from '../../../src/runtime/errors.js';
import type { NodeDescription } from '../../../src/node/seeds/report.js';
import { writeSeedRecord } from '../../../src/node/seeds/seed-file.js';
import { itAtFullSize } from '../../support/cases.js';
import { Certificates } from '../../auth/certificates.js';
import { bytes, text } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { SeedNodes } from '../support/seed-nodes.js';

describe('servers with --seeds', function () {
  this.timeout(120_000);
  let nodes: SeedNodes;
  const clients: QuorateClient[] = [];
  const key = bytes('k');

  function connect(node: number, options: Partial<ClientOptions> = {}): QuorateClient {
    // A call may have to wait for a server that has just been spawned.
    const client = new QuorateClient({
      endpoints: [nodes.address(node)],
      timeoutMs: 45_000,
      ...options,
    });
    clients.push(client);
    return client;
  }

  const cli = (node: number): QuorateCommand => new QuorateCommand([nodes.address(node)]);

  /** Creates a node's data directory, and returns its entry for a list of founders. */
  function createFounder(node: number): NodeDescription {
    const directory = nodes.dataDirectory(node);
    makeDirectoryDurably(directory);
    const { directoryId } = Identity.openToJoin({ directory, clusterId: 'prod' });
    const addresses = { clientAddress: nodes.address(node), peerAddress: nodes.address(node, 1) };
    const rest = { labels: [], weight: 100, level: supportedClusterLevel };
    return { directoryId: Buffer.from(directoryId).toString('hex'), ...addresses, ...rest };
  }

  beforeEach(async () => {
    nodes = new SeedNodes();
    await nodes.choosePorts(4);
  });

  afterEach(async () => {
    for (const client of clients.splice(0)) client.close();
    await nodes.close();
  });

  it('form a cluster in any order, admit a fourth node, move to new addresses, and wait after losing two disks', async () => {
    const start = (node: number): void => {
      const own = argv`--labels host=h${node} --weight ${100 + node}`;
      nodes.start(node, argv`${nodes.seeds(3)} --bootstrap --bootstrap-shards 2 ${own}`);
    };
    [3, 2, 0].forEach(start);
    await nodes.shows(0, '/readyz', new RegExp(`^503.*${nodes.address(1)} does not answer`));
    await nodes.logs(3, /is not in --seeds/);
    const refusal = await connect(0).status(nodes.address(0)).catch(messageOf);
    expect(refusal).to.include('a new cluster needs all seeds');
    start(1);
    await nodes.ready(0, 1, 2, 3);
    await connect(3).put({ key, value: bytes('v') });
    const formed = await connect(3).topology();
    expect(formed.shards.map(({ replication }) => replication)).to.deep.equal([3, 3]);
    expect(formed.nodes.map((each) => [each.nodeId, each.labels, each.weight])).to.deep.equal(
      [0, 1, 2, 3].map((node) => [node + 1, [`host=h${node}`], 100 + node]),
    );

    await nodes.kill(0, 1, 2, 3);
    await nodes.choosePorts(4);
    [0, 1, 2, 3].forEach(start);
    const moved = [0, 1, 2, 3].map((node) => nodes.address(node)).join();
    const client = connect(3);
    await nodes.until(3, new RegExp(moved), async () => {
      const reply = await client.status(nodes.address(3));
      const { nodes: records } = await connect(3, { timeoutMs: 1000 }).topology();
      return reply.nodeId === 4 ? records.map(({ clientAddress }) => clientAddress).join() : '';
    });
    expect(text((await client.get({ key })).kv?.value)).to.equal('v');

    await nodes.wipe(0, 1);
    [0, 1].forEach(start);
    for (const node of [0, 1]) {
      await nodes.shows(node, '/readyz', /^503.*the seeds have a cluster.*quorate recover/);
      expect(Identity.read(nodes.dataDirectory(node)).nodeId).to.equal(0);
    }
  });

  it('D93: go on if a disk is lost midway, and give its successor a new id', async () => {
    const founders = [0, 1, 2].map(createFounder);
    writeSeedRecord(nodes.dataDirectory(0), { founders, hasStarted: false });
    await nodes.wipe(2);
    for (const node of [0, 1, 2])
      nodes.start(node, argv`${nodes.seeds(3)} --bootstrap --bootstrap-shards 1`);
    await nodes.ready(0, 1);
    // Node 3 has never connected, so trust on first use would let any directory take its id.
    const first = Identity.openToJoin({ directory: nodes.dataDirectory(0), clusterId: 'prod' });
    expect(Buffer.from(first.findDirectoryId(3) ?? []).toString('hex')).to.equal(
      founders[2]?.directoryId,
    );
    for (const name of ['suspectAfterMs', 'downAfterMs'])
      await connect(0).changeCluster({ kind: 'setSetting', name, value: 1000 });
    await nodes.ready(2);
    const { nodeId, groups } = await connect(2).status(nodes.address(2));
    expect(nodeId).to.equal(4);
    expect(groups.find(({ kind }) => kind === 'shard')?.voters).to.include(4);
  });

  itAtFullSize('D850: warn once their only seed is decommissioned', async () => {
    const flags = argv`${nodes.seeds(1)} --bootstrap --bootstrap-shards 1`;
    for (const node of [0, 1, 2, 3]) nodes.start(node, flags);
    await nodes.ready(0, 1, 2, 3);
    const client = connect(1);
    const readWarnings = async (): Promise<string> =>
      (await client.status(nodes.address(1))).warnings?.join() ?? '';
    expect(await readWarnings()).not.to.include('--seeds');
    await cli(1).expect('node decommission 1', 0, /removed/);
    await nodes.until(1, new RegExp(`its --seeds list ${nodes.address(0)}, where`), readWarnings);
  });

  itAtFullSize(
    'D94, D95: create no second cluster with --expect-cluster, and report one without it',
    async () => {
      const flags = argv`${nodes.seeds(1)} --bootstrap`;
      for (const node of [0, 1]) nodes.start(node, flags);
      await nodes.ready(0, 1);
      const { identity = '' } = await connect(1).topology();
      await cli(1).expect('cluster status', 0, new RegExp(`--expect-cluster ${identity}`));
      const metrics = await nodes.get(1, '/metrics');
      expect(metrics).to.include(`quorate_cluster_info{identity="${identity}"} 1`);
      expect(metrics).to.include('\nquorate_cluster_identity_conflict 0');

      await nodes.wipe(0);
      const expecting = argv`${flags} --expect-cluster ${identity}`;
      nodes.start(0, expecting);
      await nodes.shows(0, '/readyz', /^503.*no seed belongs to cluster prod/);
      await nodes.kill(0);
      nodes.start(0, flags);
      for (const node of [0, 1]) {
        await nodes.shows(node, '/metrics', /^quorate_cluster_identity_conflict 1/m);
        await nodes.logs(node, /"level":50.*has met a node of cluster prod/);
      }
      await cli(0).expect('cluster status', 3, new RegExp(`has met a node of cluster ${identity}`));

      await nodes.kill(0);
      nodes.start(0, expecting);
      await nodes.logs(0, new RegExp(`not ${identity}: correct --expect-cluster`));
      await nodes.until(0, /"exitCode":1/, () =>
        Promise.resolve(JSON.stringify(nodes.processes.crashed)),
      );
    },
  );

  it('D96: enable permissions with the cluster under TLS, and admit nodes and instances afterwards', async () => {
    const certificates = await Certificates.make();
    try {
      const tls = argv`--tls ${certificates.anyNode} --bootstrap-admin root`;
      const flags = argv`${nodes.seeds(2)} --bootstrap --bootstrap-shards 2 ${tls}`;
      nodes.start(0, argv`${flags} --instances 2 --engine-memory-mib 16`);
      nodes.start(1, flags);
      await nodes.logs(0, /instance 2 serves/);
      const root = connect(1, { tls: await certificates.user('root') });
      await root.put({ key, value: bytes('v') });
      expect(await root.rights()).to.include({ enabled: true, version: 1 });
      expect((await root.topology()).nodes).to.have.length(3);
      const stranger = connect(1, { tls: await certificates.user('admin') });
      expect(await stranger.get({ key }).catch(messageOf)).to.include("there is no user 'admin'");
      await nodes.processes.stop(0, 'SIGTERM');
    } finally {
      certificates.remove();
    }
  });

  it('D96: deny users on a founder whose cluster does not exist yet', async () => {
    const certificates = await Certificates.make();
    try {
      const founders = [0, 1].map(createFounder);
      writeSeedRecord(nodes.dataDirectory(0), { founders, hasStarted: true });
      nodes.start(0, argv`${nodes.seeds(2)} --bootstrap --tls ${certificates.anyNode}`);
      const stranger = connect(0, { tls: await certificates.user('eve') });
      // The first answer of the running node decides: it is a refusal, or the node's status.
      const readStatus = (): Promise<string> =>
        stranger.status(nodes.address(0)).then(() => 'answer: status', messageOf);
      await nodes.until(0, /permissions|answer: status/, readStatus);
      expect(await readStatus()).to.include('permissions');
    } finally {
      certificates.remove();
    }
  });

  itAtFullSize('wait for cluster init without --bootstrap', async () => {
    for (const node of [0, 1]) nodes.start(node, nodes.seeds(2));
    await nodes.shows(1, '/readyz', /^503.*quorate cluster init.*quorate backup restore/);
    await cli(1).expect('cluster init --shards 3 --replicas 2', 0, /prod/);
    expect((await connect(0).topology()).shards).to.have.length(3);
  });

  itAtFullSize(
    'resume directories of --initial-cluster, whose init keeps labels and weights and can be repeated',
    async () => {
      const members = [0, 1]
        .map((n) => `${n + 5}=${nodes.address(n, 1)}/${nodes.address(n)}`)
        .join();
      for (const node of [0, 1]) {
        const own = argv`--node-id ${node + 5} --labels zone=z${node} --weight ${node + 1}`;
        nodes.start(node, argv`--initial-cluster ${members} ${own}`);
      }
      const client = connect(0);
      const request = { shards: 1, replicas: 2 };
      const created = await client.initCluster(request);
      expect(created.nodes.map(({ labels, weight }) => [labels, weight])).to.deep.equal([
        [['zone=z0'], 1],
        [['zone=z1'], 2],
      ]);
      await client.put({ key, value: bytes('v') });
      await client.changeCluster({ kind: 'setWeight', node: 6, weight: 50 });
      expect((await client.initCluster(request)).identity).to.equal(created.identity);

      await nodes.kill(0, 1);
      for (const node of [0, 1]) nodes.start(node, argv`${nodes.seeds(2)} --bootstrap`);
      expect(text((await client.get({ key })).kv?.value)).to.equal('v');
      expect((await client.status(nodes.address(0))).nodeId).to.equal(5);
    },
  );

  it('D94: refuse cluster init with --expect-cluster', async () => {
    const member = `1=${nodes.address(0, 1)}/${nodes.address(0)}`;
    nodes.start(
      0,
      argv`--node-id 1 --initial-cluster ${member} --expect-cluster prod/0123456789ab`,
    );
    const refusal = await connect(0).initCluster({ shards: 1, replicas: 1 }).catch(messageOf);
    expect(refusal).to.include('--expect-cluster forbids a new cluster');
  });
});
