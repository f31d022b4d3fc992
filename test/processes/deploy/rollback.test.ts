/** Upgrades a node from the previous release and rolls it back, all with today's deployment files. */
import { expect } from 'chai';
import { itAtFullSize } from '../../support/cases.js';
import { loadPreviousRelease, previousVersion } from '../../release/released-versions.js';
import {
  isInstalled,
  readChartWorkloads,
  readComposeWorkloads,
  readUnitWorkload,
  type Workload,
} from './deploy-files.js';
import { Orchestrator } from './orchestrator.js';

const deployments: Readonly<Record<string, () => Promise<readonly Workload[]>>> = {
  'compose.yaml': async () => (await readComposeWorkloads()).filter(({ host }) => host === 'q0'),
  'quorate.service': () => Promise.resolve([readUnitWorkload('q0')]),
  'the Helm chart': () =>
    readChartWorkloads('replicaCount=1', 'bootstrap.replicas=1', 'stopDelayMs=200'),
};

describe(`a rollback to ${previousVersion}`, function () {
  this.timeout(300_000);
  let platform: Orchestrator;
  let program: string;

  before(async function () {
    if (process.platform !== 'linux' || !['helm', 'docker-compose'].every(isInstalled)) this.skip();
    program = (await loadPreviousRelease(this)).cli;
  });
  beforeEach(async () => {
    platform = await Orchestrator.create();
  });
  afterEach(() => platform.close());

  for (const [name, readWorkloads] of Object.entries(deployments))
    (name === 'the Helm chart' ? it : itAtFullSize)(`works with ${name}`, async () => {
      const [first] = (await readWorkloads()) as [Workload];
      const current = { ...first, env: { ...first.env, QUORATE_SEEDS: first.host } };
      const previous = { ...current, program };
      const quorate = (line: string): Promise<string> =>
        platform.exec(current, ['quorate', ...line.split(' ')]);
      if (current.certificate !== undefined) await platform.createCertificates();
      await platform.startAll([previous]);
      await platform.stop(previous);
      await platform.startAll([current]);
      expect(await quorate('server --print-config')).to.contain('"bootstrapShards": "auto"');
      await quorate('put greeting hello');
      await platform.stop(current);
      await platform.startAll([previous]);
      expect(await quorate('cluster version')).to.contain(previousVersion);
      expect(await quorate('get greeting')).to.contain('hello');
    });
});
