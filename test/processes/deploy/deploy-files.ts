/** Reads the files of docs/deploy/, and finds the command and environment that each gives a node. */
import { execFile, spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { loadAll } from 'js-yaml';
import { projectRoot } from '../../../scripts/project-root.js';

export const deployDirectory = join(projectRoot, 'docs/deploy');
export const chartDirectory = join(deployDirectory, 'helm');

export const execute = promisify(execFile);

export const isInstalled = (program: string): boolean =>
  spawnSync(program, ['--help'], { stdio: 'ignore' }).error === undefined;

export const readDeployFile = (name: string): string =>
  readFileSync(join(deployDirectory, name), 'utf8');

export type Variables = Readonly<Record<string, string>>;

export type Probe =
  | { readonly kind: 'command'; readonly argv: readonly string[] }
  | {
      readonly kind: 'http';
      readonly scheme: string;
      readonly port: number;
      readonly path: string;
    };

/** What a container engine, the kubelet or systemd would start for one node. */
export interface Workload {
  /** The name that the platform's DNS gives the node. */
  readonly host: string;
  readonly argv: readonly string[];
  readonly env: Variables;
  /** The only path that survives a restart. It is writable unless `isVolumeReadOnly` is set. */
  readonly volume: string;
  readonly isVolumeReadOnly?: boolean;
  /** True if the platform makes the temporary directory writable. */
  readonly hasTemporarySpace?: boolean;
  /** The path at which the platform provides the node's certificate. */
  readonly certificate?: string | undefined;
  /** The `quorate` command of another release, which runs in place of today's. */
  readonly program?: string;
  readonly readiness?: Probe;
  readonly liveness?: Probe;
}

function required<T>(value: T | undefined, what: string): T {
  if (value === undefined) throw new Error(`${what} is missing`);
  return value;
}

const parseAssignments = (assignments: readonly string[]): Variables =>
  Object.fromEntries(
    assignments.map((text) => [
      text.slice(0, text.indexOf('=')),
      text.slice(text.indexOf('=') + 1),
    ]),
  );

interface Image {
  readonly entrypoint: readonly string[];
  readonly command: readonly string[];
  readonly env: Variables;
  readonly healthcheck: readonly string[];
}

/** Reads the last stage of the Dockerfile. A command that is not in exec form fails to parse. */
export function readImage(): Image {
  const stage =
    readDeployFile('Dockerfile')
      .replaceAll('\\\n', ' ')
      .split(/^FROM /m)
      .at(-1) ?? '';
  const read = (instruction: string): string =>
    required(new RegExp(`^${instruction} (.*)`, 'm').exec(stage)?.[1], instruction);
  const readList = (instruction: string): string[] => JSON.parse(read(instruction)) as string[];
  return {
    entrypoint: readList('ENTRYPOINT'),
    command: readList('CMD'),
    env: parseAssignments(read('ENV').match(/QUORATE_\S+/g) ?? []),
    healthcheck: readList('HEALTHCHECK .* CMD'),
  };
}

export interface ComposeService {
  readonly image: string;
  readonly command?: readonly string[] | null;
  readonly environment: Variables;
  readonly volumes: readonly { readonly source?: string; readonly target: string }[];
  readonly ports?: readonly { readonly host_ip?: string; readonly published: string }[];
}

/** The lines of the file `.env` that turn the Compose project into a standby. */
export const composeStandby: Variables = {
  COMPOSE_FILE: 'compose.yaml:compose.standby.yaml',
  STANDBY_FROM: '/data',
};

/** Validates compose.yaml and returns its services. `config` needs no container engine. */
export async function readComposeServices(
  variables: Variables = {},
): Promise<Readonly<Record<string, ComposeService>>> {
  const { stdout, stderr } = await execute('docker-compose', ['config', '--format', 'json'], {
    cwd: deployDirectory,
    env: { ...variables, PATH: process.env['PATH'] },
  });
  if (stderr !== '') throw new Error(`docker-compose warns: ${stderr}`);
  return (JSON.parse(stdout) as { services: Record<string, ComposeService> }).services;
}

export async function readComposeWorkloads(
  variables: Variables = {},
): Promise<readonly Workload[]> {
  const image = readImage();
  return Object.entries(await readComposeServices(variables)).map(([host, service]) => ({
    host,
    argv: [...image.entrypoint, ...(service.command ?? image.command)],
    env: { ...image.env, ...service.environment },
    volume: required(service.volumes[0], 'the volume').target,
    hasTemporarySpace: service.volumes.some(({ target }) => target === '/tmp'),
    readiness: { kind: 'command', argv: image.healthcheck },
  }));
}

/** Returns what quorate.service starts on the machine with this host name. */
export function readUnitWorkload(host: string): Workload {
  const credentials = '/run/credentials/quorate.service';
  const unit = readDeployFile('quorate.service')
    .replaceAll('%H', host)
    .replaceAll('%S', '/var/lib')
    .replaceAll('%d', credentials);
  const read = (key: string): string[] => unit.match(new RegExp(`(?<=^${key}=).*`, 'gm')) ?? [];
  const environmentFile = readDeployFile('quorate.env').match(/^\w+=.*/gm) ?? [];
  return {
    host,
    argv: required(read('ExecStart')[0], 'ExecStart').split(' '),
    env: parseAssignments([...read('Environment'), ...environmentFile]),
    volume: `/var/lib/${required(read('StateDirectory')[0], 'StateDirectory')}`,
    certificate: read('LoadCredential').length > 0 ? credentials : undefined,
    // systemd has no probe, so this is the one that the manual gives to operators.
    readiness: { kind: 'http', scheme: 'HTTPS', port: 7402, path: '/readyz' },
  };
}

/** Returns what quorate-backup.service or quorate-standby.service starts. */
export function readBackupUnitWorkload(host: 'backup' | 'standby' = 'backup'): Workload {
  const unit = readDeployFile(`quorate-${host}.service`).replaceAll('%d', '/credentials');
  const env = parseAssignments([
    ...(unit.match(/(?<=^Environment=).*/gm) ?? []),
    ...(readDeployFile(`quorate-${host}.env`).match(/^\w+=.*/gm) ?? []),
  ]);
  const argv = required(/^ExecStart=(.*)/m.exec(unit)?.[1], 'ExecStart')
    .replace(/\$\{?(\w+)\}?/g, (_, name: string) => required(env[name], name))
    .split(' ');
  return {
    host,
    argv,
    env,
    volume: '/backup/prod',
    isVolumeReadOnly: /^ProtectSystem=strict/m.test(unit),
    hasTemporarySpace: /^PrivateTmp=yes/m.test(unit),
    certificate: '/credentials',
  };
}

/** Returns what the server command of docs/operate/deployment.md starts on the machine with this name. */
export function readManualWorkload(host: string): Workload {
  const page = readFileSync(join(projectRoot, 'docs/operate/deployment.md'), 'utf8').replaceAll(
    '\\\n',
    '',
  );
  const command = required(/^npx (quorate server .*)/m.exec(page)?.[1], 'the server command');
  const certificate = '/certificate';
  const line = command.replace('--tls $NAME', `--tls ${certificate}`).replaceAll('$NAME', host);
  // A shell would remove the quotes, which keep it from expanding the brackets of an IPv6 address.
  const argv = line.replaceAll("'", '').split(/ +/);
  return { ...readUnitWorkload(host), argv, env: {}, certificate };
}

export interface Manifest {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: { readonly name: string; readonly namespace: string };
  readonly spec: unknown;
}

interface HttpProbe {
  readonly httpGet: { readonly path: string; readonly port: string; readonly scheme: string };
}

interface Container {
  readonly name: string;
  readonly command?: readonly string[];
  readonly args: readonly string[];
  readonly env: readonly {
    readonly name: string;
    readonly value?: string;
    readonly valueFrom?: { readonly fieldRef: { readonly fieldPath: string } };
  }[];
  readonly ports: readonly { readonly name: string; readonly containerPort: number }[];
  readonly volumeMounts: readonly {
    readonly name: string;
    readonly mountPath: string;
    readonly readOnly?: boolean;
  }[];
  readonly livenessProbe: HttpProbe;
  readonly readinessProbe: HttpProbe;
}

export interface StatefulSet extends Manifest {
  readonly spec: {
    readonly replicas: number;
    readonly serviceName: string;
    readonly template: {
      readonly spec: {
        readonly containers: readonly Container[];
        readonly volumes?: readonly object[];
      };
    };
  };
}

export const namespace = 'shop';

/** Adds the values that the chart requires: an image, and `insecure` unless `values` enable TLS. */
export function toHelmFlags(values: readonly string[]): readonly string[] {
  const hasTls = values.some((value) => value.includes('tls.secretName='));
  const needed = ['image.repository=registry.example/quorate', `insecure=${!hasTls}`];
  return [...needed, ...values].flatMap((value) => ['--set', value]);
}

/** Renders the chart as the release `db`, with values such as `replicaCount=5`. */
export function renderChart(...values: string[]): Promise<readonly Manifest[]> {
  return renderWithFlags(toHelmFlags(values));
}

async function renderWithFlags(flags: readonly string[]): Promise<readonly Manifest[]> {
  const args = ['template', 'db', chartDirectory, '--namespace', namespace];
  return loadAll((await execute('helm', [...args, ...flags])).stdout) as Manifest[];
}

/** Returns what the Job runs that precedes an upgrade. */
export async function readUpgradeCheck(
  ...values: string[]
): Promise<Pick<Workload, 'argv' | 'env' | 'certificate'>> {
  const manifests = await renderWithFlags(['--is-upgrade', ...toHelmFlags(values)]);
  const job = required(
    manifests.find(({ kind }) => kind === 'Job'),
    'the Job',
  );
  const { template } = job.spec as Pick<StatefulSet['spec'], 'template'>;
  const { args, env, volumeMounts } = required(template.spec.containers[0], 'the container');
  return {
    argv: [...readImage().entrypoint, ...args],
    env: Object.fromEntries(env.map(({ name, value = '' }) => [name, value])),
    certificate: volumeMounts[0]?.mountPath,
  };
}

/** Returns the pod that takes backups into a volume, or the agent's pod if the values describe a standby. */
export async function readChartBackup(...values: string[]): Promise<Workload> {
  const manifests = await renderChart('backup.to=/backup', 'backup.claimName=backups', ...values);
  const { spec } = required(
    manifests.find(({ kind }) => kind === 'Deployment'),
    'the Deployment',
  );
  const { template } = spec as Pick<StatefulSet['spec'], 'template'>;
  const {
    name: host,
    command,
    args,
    env,
    volumeMounts,
  } = required(template.spec.containers[0], 'the container');
  const mounts = new Map(volumeMounts.map(({ name, mountPath }) => [name, mountPath]));
  return {
    host,
    argv: command ?? [...readImage().entrypoint, ...args],
    env: Object.fromEntries(env.map(({ name, value = '' }) => [name, value])),
    volume: required(mounts.get('backups'), 'the volume'),
    isVolumeReadOnly: volumeMounts.some(
      ({ name, readOnly }) => name === 'backups' && readOnly === true,
    ),
    hasTemporarySpace: [...mounts.values()].includes('/tmp'),
    certificate: mounts.get('tls'),
  };
}

export const findStatefulSet = (manifests: readonly Manifest[]): StatefulSet =>
  required(
    manifests.find(({ kind }) => kind === 'StatefulSet'),
    'the StatefulSet',
  ) as StatefulSet;

/** Returns the pods that Kubernetes would create for the chart with these values. */
export async function readChartWorkloads(...values: string[]): Promise<readonly Workload[]> {
  const image = readImage();
  const { metadata, spec } = findStatefulSet(await renderChart(...values));
  const container = required(spec.template.spec.containers[0], 'the container');
  const findMount = (volume: string): string | undefined =>
    container.volumeMounts.find(({ name }) => name === volume)?.mountPath;
  const toProbe = ({ httpGet }: HttpProbe): Probe => {
    const port = container.ports.find(({ name }) => name === httpGet.port)?.containerPort;
    return { ...httpGet, kind: 'http', port: required(port, `the port ${httpGet.port}`) };
  };
  return Array.from({ length: spec.replicas }, (_, ordinal): Workload => {
    const pod = `${metadata.name}-${ordinal}`;
    const env: Record<string, string> = { ...image.env };
    const fields: Variables = {
      'metadata.name': pod,
      "metadata.labels['topology.kubernetes.io/zone']": `zone-${ordinal % 3}`,
    };
    // `$(NAME)` refers to an earlier variable.
    for (const {
      name,
      valueFrom,
      value = fields[valueFrom?.fieldRef.fieldPath ?? ''] ?? '',
    } of container.env)
      env[name] = value.replace(/\$\((\w+)\)/g, (text, earlier: string) => env[earlier] ?? text);
    return {
      host: `${pod}.${spec.serviceName}.${metadata.namespace}.svc.cluster.local`,
      argv: [...image.entrypoint, ...container.args],
      env,
      volume: required(findMount('data'), 'the volume'),
      certificate: findMount('tls'),
      readiness: toProbe(container.readinessProbe),
      liveness: toProbe(container.livenessProbe),
    };
  });
}
