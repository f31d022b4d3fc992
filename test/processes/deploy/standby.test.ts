/** Runs the standby of each platform in docs/deploy/ as processes, and promotes it. */
import { expect } from 'chai';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import {
  composeStandby,
  isInstalled,
  readBackupUnitWorkload,
  readChartBackup,
  readChartWorkloads,
  readComposeWorkloads,
  readUnitWorkload,
  type Workload,
} from './deploy-files.js';
import { Orchestrator } from './orchestrator.js';
import { expectNoSecret } from './secrets.js';

interface Status {
  readonly restorePoints: { readonly newest: { readonly number: number } | null } | null;
  readonly standby: { readonly applied: { readonly number: number } | null } | null;
}

const chartValues = 'tls.secretName=tls,replicaCount=1,bootstrap.replicas=1,bootstrap.shards=1';

interface Standby {
  readonly nodes: readonly Workload[];
  readonly agent: Workload;
}

/**
 * The files describe three nodes and eight shards. The small size runs the same commands with the
 * first node and two shards, which are still more than the primary's one.
 */
const resize = chooseSize<(standby: Standby) => Standby>({
  small: ({ nodes, agent }) => ({
    nodes: nodes
      .slice(0, 1)
      .map((node) => ({ ...node, env: { ...node.env, QUORATE_SEEDS: node.host } })),
    agent: { ...agent, argv: [...agent.argv, '--shards=2', '--replicas=1'] },
  }),
  full: (standby) => standby,
});

describe('a standby from the files of docs/deploy, after the loss of its primary', function () {
  this.timeout(300_000);
  let platform: Orchestrator;
  /** The workload whose volume holds the primary's backups now. */
  let holder: Workload;
  let running: readonly Workload[] = [];
  /** The number of a restore point that has the key `greeting`, which no backup has. */
  let point = 0;

  const quorate = (workload: Workload, line: string): Promise<string> =>
    platform.exec(workload, ['quorate', ...line.split(' ')]);

  /** Returns undefined unless the cluster is healthy. */
  const readStatus = (node: Workload): Promise<Status | undefined> =>
    quorate(node, 'cluster status -o json').then(
      (text) => JSON.parse(text) as Status,
      () => undefined,
    );

  async function killAll(): Promise<void> {
    for (const workload of running) {
      await platform.stop(workload, 'SIGKILL');
      if (workload !== holder) platform.deleteVolume(workload);
    }
    running = [];
  }

  before('the chart runs a primary with restore points', async function () {
    platform = await Orchestrator.create();
    if (process.platform !== 'linux' || !isInstalled('helm')) this.skip();
    const [node] = (await readChartWorkloads(chartValues)) as [Workload];
    holder = await readChartBackup(chartValues, 'backup.pointEvery=1s');
    running = [holder, node];
    await platform.createCertificates();
    await platform.startAll([node]);
    platform.start(holder);
    const waitForReport = async (): Promise<void> => {
      const before = point;
      await platform.waitFor('a new point is reported', async () => {
        point = (await readStatus(node))?.restorePoints?.newest?.number ?? before;
        return point > before;
      });
    };
    await waitForReport();
    await quorate(node, 'put greeting hello');
    // The first two reports that the test sees may be of points that began before the write.
    for (let count = 0; count < 3; count++) await waitForReport();
    expect(platform.readLog(node), 'the audit log')
      .to.contain('RecordBackup')
      .and.not.to.match(new RegExp(`"pointNumber":"?${point}\\b`));
    await killAll();
  });

  afterEach(killAll);
  after(() => platform.close());

  async function followAndPromote(standby: Standby): Promise<void> {
    const { nodes, agent } = resize(standby);
    const [node] = nodes as [Workload];
    platform.moveVolume(holder, agent);
    holder = agent;
    running = [agent, ...nodes];
    // No platform starts the agent after the nodes, so it must wait for them.
    platform.start(agent);
    await platform.startAll(nodes);
    await platform.waitFor(
      'the standby is healthy, and has applied the point',
      async () => ((await readStatus(node))?.standby?.applied?.number ?? 0) >= point,
    );
    expect(await quorate(agent, `standby promote ${agent.volume}`)).to.contain('promoted at point');
    expect(await quorate(node, 'get greeting')).to.contain('hello');
    expect(await quorate(node, 'cluster status')).to.contain('was promoted');
    expect(platform.readLog(agent), 'its standard output').to.contain('applied point');
    expectNoSecret('the agent', platform.readLog(agent));
  }

  it('runs from the Helm chart, with TLS and a read-only location', async () => {
    const values = [chartValues, 'clusterId=dr,standby.from=/backup,standby.claimName=backups'];
    await followAndPromote({
      nodes: await readChartWorkloads(...values),
      agent: await readChartBackup(...values),
    });
  });

  itAtFullSize('runs from compose.standby.yaml', async function () {
    if (!isInstalled('docker-compose')) this.skip();
    const services = await readComposeWorkloads(composeStandby);
    expect(services.map(({ host }) => host)).to.eql(['q0', 'q1', 'q2', 'standby']);
    const [agent] = services.slice(3) as [Workload];
    await followAndPromote({ nodes: services.slice(0, 3), agent });
  });

  itAtFullSize('runs from quorate-standby.service', async () => {
    const nodes = ['q0', 'q1', 'q2'].map(readUnitWorkload).map((node): Workload => {
      const { QUORATE_BOOTSTRAP: _, ...env } = node.env;
      return { ...node, env };
    });
    await followAndPromote({ nodes, agent: readBackupUnitWorkload('standby') });
  });
});
