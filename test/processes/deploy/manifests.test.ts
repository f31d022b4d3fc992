/** Checks the Compose file, the systemd unit and the Helm chart with their platforms' own validators. */
import { expect } from 'chai';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { projectRoot } from '../../../scripts/project-root.js';
import { packageVersion } from '../../../src/config/package-version.js';
import {
  chartDirectory,
  composeStandby,
  execute,
  findStatefulSet,
  isInstalled,
  readChartBackup,
  readChartWorkloads,
  readComposeServices,
  readDeployFile,
  readUpgradeCheck,
  renderChart,
  toHelmFlags,
  type Manifest,
  type Variables,
} from './deploy-files.js';
import { KubernetesApi } from './kubernetes-api.js';

const readFailure = (promise: Promise<unknown>): Promise<string> =>
  promise.then(() => 'no failure', String);

describe('the files of docs/deploy', () => {
  it('name the version of the package', () => {
    const texts = [
      ...['Dockerfile', 'compose.yaml', 'quorate.service', 'helm/Chart.yaml'].map(readDeployFile),
      readFileSync(join(projectRoot, 'docs/operate/deployment.md'), 'utf8'),
    ];
    const versions = texts.join().match(/(?<=(quorate[-:]|version(=|: )))\d+\.\d+\.\d+/gi);
    expect([...new Set(versions)]).to.deep.equal([packageVersion]);
  });
});

describe('compose.yaml', () => {
  it('is valid, gives each node its own volume, and publishes distinct ports on loopback only', async function () {
    if (!isInstalled('docker-compose')) this.skip();
    const services = Object.values(await readComposeServices());
    const volumes = services.flatMap(({ volumes }) =>
      volumes.flatMap(({ source }) => source ?? []),
    );
    expect(volumes).to.have.members(['q0', 'q1', 'q2', 'backup']);
    const ports = services.flatMap(({ ports = [] }) => ports);
    expect(ports.filter((port) => port.host_ip !== '127.0.0.1')).to.deep.equal([]);
    expect(new Set(ports.map(({ published }) => published)).size).to.equal(9);
  });

  it('takes restore points on request, and backs up a standby only after its promotion', async function () {
    if (!isInstalled('docker-compose')) this.skip();
    const readCommand = async (variables: Variables): Promise<string | undefined> =>
      (await readComposeServices(variables))['backup']?.command?.join();
    const plain = 'backup,run,/data,--every=1h,--keep=24,--keep-daily=14';
    expect(await readCommand({})).to.equal(plain);
    expect(await readCommand({ BACKUP_POINT_EVERY: '10s' })).to.equal(`${plain},--point-every=10s`);
    expect(await readCommand(composeStandby)).to.equal(undefined);
    expect(await readCommand({ ...composeStandby, COMPOSE_PROFILES: 'promoted' })).to.equal(plain);
  });
});

describe('the systemd units', () => {
  let directory = '';

  before(function () {
    if (!isInstalled('systemd-analyze')) this.skip();
    directory = mkdtempSync(join(tmpdir(), 'quorate-unit-'));
  });

  after(() => {
    rmSync(directory, { recursive: true, force: true });
  });

  /** Returns systemd's complaints. It exits with 0 for a key that it ignores. */
  async function verify(unit: string): Promise<string> {
    // The program must exist, and the package is not installed here.
    const text = unit.replace('ExecStart=/opt/quorate/node_modules/.bin/quorate', 'ExecStart=env');
    writeFileSync(join(directory, 'quorate.service'), text);
    const args = ['verify', '--man=no', './quorate.service'];
    const { stderr } = await execute('systemd-analyze', args, { cwd: directory });
    return (stderr.match(/.*quorate\.service.*/g) ?? []).join('\n');
  }

  it('pass systemd-analyze verify, which notices a misspelt key', async () => {
    const unit = readDeployFile('quorate.service');
    expect(await verify(unit)).to.equal('');
    expect(await verify(readDeployFile('quorate-backup.service'))).to.equal('');
    expect(await verify(readDeployFile('quorate-standby.service'))).to.equal('');
    expect(await verify(unit.replace('KillMode', 'KilMode'))).to.contain('KilMode');
  });
});

/** Sets every value that the templates treat as optional. */
const allValues = [
  'enabled=true',
  'updateStrategy=OnDelete',
  'extraEnv[0].name=TZ',
  'extraEnv[0].value=UTC',
  'replicaCount=5',
  'image.tag=custom',
  'image.pullSecrets[0].name=registry',
  'clusterId=prod',
  'expectCluster=prod/3f9ac21b77e0',
  'bootstrap.enabled=false',
  'tls.secretName=quorate-tls',
  'httpAllowedHosts[0]=quorate.example',
  'options.request-bytes-max=8388608',
  'options.leases=false',
  'options.engine-memory-mib=256',
  'persistence.storageClassName=ssd',
  'service.type=LoadBalancer',
  'service.annotations.team=storage',
  'podAntiAffinity=preferred',
  'topologySpreadConstraints[0].topologyKey=rack',
  'topologySpreadConstraints[0].maxSkew=1',
  'topologySpreadConstraints[0].whenUnsatisfiable=DoNotSchedule',
  'topologySpreadConstraints[0].labelSelector.matchLabels.team=storage',
  'tolerations[0].operator=Exists',
  'priorityClassName=system-cluster-critical',
  'podAnnotations.team=storage',
  'podLabels.team=storage',
];

const readerValues = 'readers.count=2,readers.options.zone=far,readers.persistence.size=90Gi';

const backupPodValues = [
  'backup.to=s3://bucket/prod',
  'backup.serviceAccount.create=true',
  'backup.serviceAccount.annotations.role=archivist',
  'backup.podAnnotations.team=storage',
  'backup.extraEnv[0].name=NODE_EXTRA_CA_CERTS,backup.extraEnv[0].value=/ca/ca.crt',
  'backup.extraVolumes[0].name=ca,backup.extraVolumes[0].configMap.name=s3-ca',
  'backup.extraVolumeMounts[0].name=ca,backup.extraVolumeMounts[0].mountPath=/ca',
];

const findKind = (manifests: readonly Manifest[], wanted: string): Manifest | undefined =>
  manifests.find(({ kind }) => kind === wanted);

describe('the Helm chart', function () {
  this.timeout(180_000);

  before(function () {
    if (!isInstalled('helm')) this.skip();
  });

  it('passes helm lint', async () => {
    for (const values of [[], [...allValues, readerValues]]) {
      const args = ['lint', '--strict', chartDirectory, ...toHelmFlags(values)];
      expect((await execute('helm', args)).stdout).to.contain('0 chart(s) failed');
    }
  });

  it('rejects a misspelt value, a missing image, and fewer pods than replicas', async () => {
    expect(await readFailure(renderChart('replicas=5'))).to.match(/additional propert.*replicas/i);
    expect(await readFailure(renderChart('image.repository='))).to.contain('build the image');
    expect(await readFailure(renderChart('replicaCount=2'))).to.contain('needs its own pod');
  });

  it('needs TLS or insecure, and passes insecure to the nodes only on request', async () => {
    expect(await readFailure(renderChart('insecure=false'))).to.contain('set insecure=true');
    const readOption = async (values: string): Promise<string | undefined> =>
      (await readChartWorkloads(values))[0]?.env['QUORATE_INSECURE'];
    expect(await readOption('tls.secretName=tls')).to.equal(undefined);
    expect(await readOption('tls.secretName=tls,insecure=true')).to.equal('true');
  });

  it('keeps the pod template when it scales, so that no pod restarts', async () => {
    const three = findStatefulSet(await renderChart());
    const five = findStatefulSet(await renderChart('replicaCount=5'));
    expect(five.spec).to.deep.equal({ ...three.spec, replicas: 5 });
  });

  it('passes further options to the server, in preference to its own', async () => {
    const [pod] = await readChartWorkloads(...allValues);
    expect(pod?.env)
      .to.include({
        QUORATE_REQUEST_BYTES_MAX: '8388608',
        TZ: 'UTC',
        QUORATE_LEASES: 'false',
        QUORATE_ENGINE_MEMORY_MIB: '256',
        QUORATE_EXPECT_CLUSTER: 'prod/3f9ac21b77e0',
      })
      .and.not.to.have.property('QUORATE_BOOTSTRAP');
  });

  it('adds read replicas that join through the voters, and changes nothing else', async () => {
    const common =
      'serviceMonitor.enabled=true,service.type=LoadBalancer,options.leases=true,options.instances=2';
    const manifests = await renderChart(common, readerValues);
    const added = manifests.filter(({ metadata }) => metadata.name.includes('-reader'));
    expect(manifests.filter((each) => !added.includes(each))).to.eql(
      await renderChart(common, 'readers=null'),
    );
    expect(added.map(({ kind }) => kind)).to.have.members([
      'Service',
      'Service',
      'StatefulSet',
      'ServiceMonitor',
    ]);
    expect(JSON.stringify(added)).not.to.match(/LoadBalancer|io\/name":"quorate"/);
    const { spec } = findStatefulSet(added);
    expect(spec).to.nested.include({
      replicas: 2,
      'template.spec.containers[0].args[1]': '--role=reader',
      'volumeClaimTemplates[0].spec.resources.requests.storage': '90Gi',
    });
    const variables = spec.template.spec.containers.flatMap(({ env }) => env);
    const [voter] = await readChartWorkloads(common);
    expect(Object.fromEntries(variables.map(({ name, value }) => [name, value])))
      .to.include({
        QUORATE_ZONE: 'far',
        QUORATE_LEASES: 'true',
        QUORATE_CLUSTER_ID: 'db-quorate',
        QUORATE_SEEDS: voter?.env['QUORATE_SEEDS'],
        QUORATE_ADVERTISE_HOST: `$(POD_NAME).${spec.serviceName}.shop.svc.cluster.local`,
      })
      .and.not.to.have.any.keys('QUORATE_BOOTSTRAP', 'QUORATE_INSTANCES');
  });

  it('passes the schedule to backup run, and rejects a directory without a volume', async () => {
    const { argv } = await readChartBackup('backup.keepDaily=0', 'backup.rate=20MiB');
    expect(argv.join(' ')).to.equal(
      'quorate backup run /backup --every=1h --keep=24 --keep-daily=0 --rate=20MiB',
    );
    expect(await readFailure(renderChart('backup.to=/backup'))).to.contain('backup.claimName');
  });

  it('gives the backup pod a service account, annotations, variables and volumes', async () => {
    const manifests = await renderChart(...backupPodValues);
    expect(findKind(manifests, 'ServiceAccount')?.metadata).to.deep.include({
      name: 'db-quorate-backup',
      annotations: { role: 'archivist' },
    });
    expect(findKind(manifests, 'Deployment')?.spec).to.nested.include({
      'template.metadata.annotations.team': 'storage',
      'template.spec.serviceAccountName': 'db-quorate-backup',
      'template.spec.containers[0].env[1].value': '/ca/ca.crt',
      'template.spec.containers[0].volumeMounts[0].mountPath': '/ca',
      'template.spec.volumes[0].configMap.name': 's3-ca',
    });
    const unused = renderChart(...backupPodValues, 'backup.serviceAccount.create=false');
    expect(await readFailure(unused)).to.contain('needs backup.serviceAccount.create');
  });

  it("replaces the backup pod of a standby with the agent, which has that pod's credentials", async () => {
    const standby = 'standby.from=s3://bucket/far,standby.delay=1h';
    const ignored = 'backup.paused=true,backup.claimName=own,backup.tlsSecretName=user';
    const manifests = await renderChart(...backupPodValues, standby, ignored);
    const deployments = manifests.filter(({ kind }) => kind === 'Deployment');
    expect(deployments.map(({ metadata }) => metadata.name)).to.eql(['db-quorate-standby']);
    expect(deployments[0]?.spec).to.deep.nested.include({
      'template.spec.serviceAccountName': 'db-quorate-backup',
      'template.spec.containers[0].args':
        'standby follow s3://bucket/far --replicas=3 --delay=1h --shards=8 --idle-after-promotion'.split(
          ' ',
        ),
    });
    expect(JSON.stringify(deployments)).not.to.match(/secretName|claimName/);
    expect(await readFailure(renderChart('standby.from=/backup'))).to.contain('standby.claimName');
  });

  it('restarts no node when the values of a promoted standby are cleared', async () => {
    const standby = findStatefulSet(await renderChart('standby.from=s3://bucket'));
    const promoted = await renderChart('standby=null,bootstrap.enabled=false,backup.to=s3://new');
    expect(findStatefulSet(promoted)).to.eql(standby);
  });

  it("leaves /tmp to a volume of the operator's", async () => {
    const manifests = await renderChart(
      ...backupPodValues,
      'backup.extraVolumeMounts[0].mountPath=/tmp',
    );
    expect(JSON.stringify(manifests).match(/"\/tmp"|emptyDir/g)).to.eql(['"/tmp"']);
  });

  it('runs a paused backup pod under an existing service account', async () => {
    const manifests = await renderChart(
      'backup.to=s3://bucket,backup.serviceAccount.name=own,backup.paused=true',
    );
    expect(findKind(manifests, 'ServiceAccount')).to.equal(undefined);
    expect(findKind(manifests, 'Deployment')?.spec)
      .to.nested.include({
        'template.spec.serviceAccountName': 'own',
        'template.spec.containers[0].command[0]': 'sleep',
      })
      .and.not.to.have.nested.property('template.spec.containers[0].args');
  });

  it('passes options.tls-name to everything that checks the certificate of a node', async () => {
    const values = 'tls.secretName=tls,options.tls-name=db.example,serviceMonitor.enabled=true';
    for (const { env } of [await readUpgradeCheck(values), await readChartBackup(values)])
      expect(env).to.include({ QUORATE_TLS_NAME: 'db.example' });
    expect(findKind(await renderChart(values), 'ServiceMonitor')?.spec).to.nested.include({
      'endpoints[0].tlsConfig.serverName': 'db.example',
    });
  });

  it('lets a ServiceMonitor scrape the headless Service, with TLS and a token', async () => {
    const values = ['serviceMonitor.enabled=true', 'serviceMonitor.tokenSecretName=prometheus'];
    const manifests = await renderChart(...values, 'tls.secretName=tls');
    const { selector, endpoints } = manifests.find(({ kind }) => kind === 'ServiceMonitor')
      ?.spec as { selector: { matchLabels: object }; endpoints: object[] };
    expect(manifests.find(({ metadata }) => metadata.name === 'db-quorate-nodes')?.metadata)
      .to.have.property('labels')
      .that.includes(selector.matchLabels);
    expect(endpoints[0]).to.nested.include({
      port: 'http',
      scheme: 'https',
      'tlsConfig.ca.secret.name': 'tls',
      'authorization.credentials.name': 'prometheus',
    });
  });

  describe('on a Kubernetes API server', () => {
    let api: KubernetesApi;

    before(async function () {
      api = new KubernetesApi();
      if (!isInstalled('kube-apiserver') || !isInstalled('etcd')) this.skip();
      await api.start();
    });

    after(() => api.stop());

    /** Returns the first pod of the StatefulSet, which admission checks more strictly. */
    function createPod(manifests: readonly Manifest[], change: object = {}): Manifest {
      const { metadata, spec } = findStatefulSet(manifests);
      const claim = { name: 'data', persistentVolumeClaim: { claimName: 'data' } };
      const volumes = [claim, ...(spec.template.spec.volumes ?? [])];
      const podSpec = { ...spec.template.spec, volumes, ...change };
      return { apiVersion: 'v1', kind: 'Pod', metadata, spec: podSpec };
    }

    it('passes a strict dry run, and its pods meet the restricted security standard', async () => {
      for (const values of [[], allValues]) {
        const manifests = await renderChart(...values);
        const kinds = ['PodDisruptionBudget', 'Service', 'Service', 'StatefulSet'];
        expect(manifests.map(({ kind }) => kind)).to.have.members(kinds);
        for (const manifest of [...manifests, createPod(manifests)]) await api.dryRun(manifest);
      }
    });

    it('accepts the read replicas', async () => {
      for (const manifest of await renderChart(...allValues, readerValues))
        await api.dryRun(manifest);
    });

    it('accepts the Deployments of backups and of the agent, for a bucket and for a volume', async () => {
      for (const values of [
        ['backup.to=s3://bucket/prod', 'backup.envSecretName=aws', 'backup.serviceAccount=null'],
        [...backupPodValues, 'backup.paused=true'],
        [...backupPodValues, 'standby.from=s3://bucket/far'],
        [...allValues, 'standby.from=/backup', 'standby.claimName=backups'],
        [
          ...allValues,
          'backup.to=/backup',
          'backup.claimName=backups',
          'backup.tlsSecretName=user',
        ],
      ]) {
        const manifests = await renderChart(...values);
        expect(manifests.map(({ kind }) => kind)).to.include('Deployment');
        for (const manifest of manifests) await api.dryRun(manifest);
      }
    });

    it('stops no healthy pod for an upgrade until the broken one is repaired', async function () {
      if (!isInstalled('kube-controller-manager')) this.skip();
      api.startControllers();
      const helm = (command: string, ...values: string[]): Promise<void> =>
        api.helm([command, 'db', chartDirectory, ...toHelmFlags(['minReadySeconds=0', ...values])]);
      const moreMemory = 'resources.limits.memory=4Gi';
      const upgradeWithCheck = (phase: string): Promise<unknown> =>
        Promise.all([helm('upgrade', moreMemory), api.runPod('db-quorate-is-healthy', phase)]);
      const runNode = (ordinal: number, isReady = true): Promise<string> =>
        api.runPod(`db-quorate-${ordinal}`, 'Running', isReady);
      const listUids = async (): Promise<string[]> =>
        (await api.listPods()).map(({ metadata }) => metadata.uid);
      await helm('install');
      await runNode(0, false);
      const healthy = [await runNode(1), await runNode(2)];

      expect(await readFailure(upgradeWithCheck('Failed'))).to.contain('pre-upgrade hooks failed');
      expect(await api.waitForController('db-quorate')).to.equal(1);

      await helm('upgrade', moreMemory, 'updateStrategy=OnDelete');
      await api.waitForController('db-quorate');
      await api.deletePod('db-quorate-0');
      const repaired = await runNode(0);
      expect(await listUids()).to.include.members(healthy);

      await upgradeWithCheck('Succeeded');
      const updated = [await runNode(2), await runNode(1)];
      expect(await listUids()).to.include.members([repaired, ...updated]);
    });

    it('would fail with a misspelt field, or with a pod that may run as root', async () => {
      const manifests = await renderChart();
      const tryPod = (change: object): Promise<string> =>
        readFailure(api.dryRun(createPod(manifests, change)));
      expect(await tryPod({ nodeSelecter: {} })).to.contain('unknown field');
      expect(await tryPod({ securityContext: {} })).to.contain('violates PodSecurity');
    });
  });
});
