/**
 * Runs workloads as processes, in place of a container engine, the kubelet or systemd. Each start
 * gets a new loopback address with the default ports. Only the paths in its options are changed.
 */
import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import http, { type IncomingMessage } from 'node:http';
import https from 'node:https';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { createCa, createNodeCertificate, createUserCertificate } from '../../../src/auth/issue.js';
import { NodeProcesses } from '../../../src/testing/node-processes.js';
import { freePortBlock } from '../../../src/testing/ports.js';
import { quorate } from '../support/quorate-command.js';
import { isolatedAwsEnvironment } from '../../support/aws-environment.js';
import { execute, type Probe, type Variables, type Workload } from './deploy-files.js';
import { resolveThrough } from './private-network.js';
import { expectNoSecret, secretVariables } from './secrets.js';

const waitMsMax = 90_000;
/** A wait pauses for twice as long as its check took, because a check that runs a command is expensive. */
const pollPauseMs = { min: 100, max: 1500 } as const;

/** Makes every file system read-only except for the directories $0 and $1, and runs the other arguments. */
const readOnlyRootScript = `mount --bind "$0" "$0"; mount --bind "$1" "$1"; shift
for path in / /tmp "$0/.."; do mount -o remount,bind,ro "$(findmnt -no TARGET -T "$path")"; done
exec "$@"`;

const withReadOnlyRoot = (
  writable: readonly [string, string],
  argv: readonly string[],
): string[] => ['unshare', '--mount', 'sh', '-ec', readOnlyRootScript, ...writable, ...argv];

export class Orchestrator {
  readonly directory = mkdtempSync(join(tmpdir(), 'quorate-deploy-'));
  /** The certificate directories of the nodes and of the user `admin`. */
  readonly certificates = {
    node: join(this.directory, 'node'),
    admin: join(this.directory, 'admin'),
  };
  private readonly hostsFile = join(this.directory, 'hosts.json');
  private readonly processes = new NodeProcesses(this.directory);
  private readonly addresses = new Map<string, string>();
  private readonly restoreResolver = resolveThrough(this.hostsFile);
  private readonly subnet: string;
  /** A mount namespace needs privileges. Without one, nodes only lack a temporary directory. */
  private readonly canMount: boolean;
  private starts = 0;

  private constructor(subnet: string) {
    this.subnet = subnet;
    const [program = '', ...args] = withReadOnlyRoot([this.directory, this.directory], ['true']);
    this.canMount = spawnSync(program, args).status === 0;
  }

  static async create(): Promise<Orchestrator> {
    // No other test holds this port, so its number names a subnet that no other test uses.
    const port = await freePortBlock([0]);
    return new Orchestrator(`127.${port >> 8}.${port & 255}`);
  }

  async createCertificates(): Promise<void> {
    const ca = join(this.directory, 'ca');
    await createCa({ directory: ca });
    await createNodeCertificate({ ca, directory: this.certificates.node });
    await createUserCertificate({ ca, directory: this.certificates.admin, name: 'admin' });
  }

  findAddress({ host }: Workload): string {
    const address = this.addresses.get(host);
    if (address === undefined) throw new Error(`${host} was never started`);
    return address;
  }

  start(workload: Workload): void {
    this.addresses.set(workload.host, `${this.subnet}.${++this.starts}`);
    writeFileSync(`${this.hostsFile}.new`, JSON.stringify(Object.fromEntries(this.addresses)));
    renameSync(`${this.hostsFile}.new`, this.hostsFile);
    // A new ext4 volume is not quite empty.
    const volume = this.findVolume(workload);
    mkdirSync(join(volume, 'lost+found'), { recursive: true });
    const temporary = `${volume}.tmp`;
    mkdirSync(temporary, { recursive: true });
    const writable = [temporary, workload.isVolumeReadOnly === true ? temporary : volume] as const;
    // Every platform logs standard output too.
    const argv = ['sh', '-c', 'exec "$@" >&2', 'sh', ...this.toArgv(workload, workload.argv)];
    this.processes.start(this.findProcess(workload), {
      argv: this.canMount ? withReadOnlyRoot(writable, argv) : argv,
      env: this.toEnvironment(workload),
      logFile: `${volume}.log`,
      detached: false,
    });
  }

  /** Starts the workloads in parallel, and waits until all are ready. */
  async startAll(workloads: readonly Workload[]): Promise<void> {
    for (const workload of workloads) this.start(workload);
    for (const workload of workloads)
      await this.waitFor(`${workload.host} is ready`, () => this.passes(workload, 'readiness'));
  }

  stop(workload: Workload, signal: 'SIGTERM' | 'SIGKILL' = 'SIGTERM'): Promise<void> {
    return this.processes.stop(this.findProcess(workload), signal);
  }

  deleteVolume(workload: Workload): void {
    rmSync(this.findVolume(workload), { recursive: true });
  }

  moveVolume(from: Workload, to: Workload): void {
    renameSync(this.findVolume(from), this.findVolume(to));
  }

  /** Lets this process act as a client outside the platform's network, where no name resolves. */
  async withoutNames(run: () => Promise<void>): Promise<void> {
    const noHosts = join(this.directory, 'no-hosts.json');
    writeFileSync(noHosts, '{}');
    await run().finally(resolveThrough(noHosts));
  }

  /** Runs a command beside a node, like `kubectl exec`. Rejects unless its exit code is 0. */
  async exec(workload: Workload, argv: readonly string[]): Promise<string> {
    const [program = '', ...args] = this.toArgv(workload, argv);
    return (await execute(program, args, { env: this.toEnvironment(workload) })).stdout;
  }

  /** Runs the command of a Job to its end, and returns whether it has succeeded. */
  async runJob(job: Workload): Promise<boolean> {
    const [program = '', ...args] = this.toArgv(job, job.argv);
    const { stdout, stderr, hasSucceeded } = await execute(program, args, {
      env: this.toEnvironment(job),
    }).then(
      (output) => ({ ...output, hasSucceeded: true }),
      (error: unknown) => ({
        ...(error as { stdout: string; stderr: string }),
        hasSucceeded: false,
      }),
    );
    expectNoSecret(job.argv.join(' '), stdout + stderr);
    return hasSucceeded;
  }

  async passes(workload: Workload, which: 'readiness' | 'liveness'): Promise<boolean> {
    const probe = workload[which];
    if (probe === undefined) throw new Error(`${workload.host} has no ${which} probe`);
    return this.runProbe(workload, probe).catch(() => false);
  }

  /** Returns the HTTP status. Like the kubelet, it connects by address and verifies no certificate. */
  async get(workload: Workload, url: string): Promise<number | undefined> {
    const { protocol, host, port, pathname: path } = new URL(url);
    const target = { host: this.findAddress(workload), port, path, headers: { host } };
    const options = { ...target, agent: false, rejectUnauthorized: false };
    const request = (protocol === 'https:' ? https : http).get(options);
    const [response] = (await once(request, 'response')) as [IncomingMessage];
    return response.resume().statusCode;
  }

  readLog({ host }: Pick<Workload, 'host'>): string {
    return readFileSync(`${this.findVolume({ host })}.log`, 'utf8');
  }

  /** Rejects with the nodes' logs if a node exits by itself, or at the deadline. */
  async waitFor(what: string, isDone: () => Promise<boolean>): Promise<void> {
    const deadline = performance.now() + waitMsMax;
    for (let checkedAtMs = performance.now(); !(await isDone()); checkedAtMs = performance.now()) {
      const exits = this.processes.unexpectedExits;
      if (exits.length > 0 || performance.now() > deadline) {
        const logs = [...this.addresses.keys()].map(
          (host) => `${host}:\n${this.readLog({ host }).slice(-1500)}`,
        );
        throw new Error(
          `not reached: ${what}; exits: ${JSON.stringify(exits)}\n${logs.join('\n')}`,
        );
      }
      const checkMs = performance.now() - checkedAtMs;
      await sleep(Math.min(pollPauseMs.min + 2 * checkMs, pollPauseMs.max));
    }
  }

  /** Stops all workloads, and rejects if one of them has ever printed a secret. */
  async close(): Promise<void> {
    await this.processes.stopAll('SIGKILL');
    this.restoreResolver();
    try {
      for (const host of this.addresses.keys()) expectNoSecret(host, this.readLog({ host }));
    } finally {
      rmSync(this.directory, { recursive: true, force: true });
    }
  }

  private async runProbe(workload: Workload, probe: Probe): Promise<boolean> {
    if (probe.kind === 'command') return this.exec(workload, probe.argv).then(() => true);
    const url = `${probe.scheme}://${this.findAddress(workload)}:${probe.port}${probe.path}`;
    return (await this.get(workload, url)) === 200;
  }

  private findProcess({ host }: Workload): number {
    return [...this.addresses.keys()].indexOf(host);
  }

  findVolume({ host }: Pick<Workload, 'host'>): string {
    return join(this.directory, host);
  }

  private toLocalPath(workload: Workload, value: string): string {
    if (value === workload.volume) return this.findVolume(workload);
    if (value === workload.certificate) return this.certificates.node;
    if (value === '/var/tmp' && workload.hasTemporarySpace === true) return value;
    if (value.startsWith('/')) throw new Error(`${workload.host} has no mount at ${value}`);
    return value;
  }

  private toArgv(workload: Workload, [program = '', ...args]: readonly string[]): string[] {
    if (basename(program) !== 'quorate') throw new Error(`${program} is not the quorate command`);
    const network = new URL('private-network.js', import.meta.url).href;
    const localArgs = args.map((value) => this.toLocalPath(workload, value));
    return [process.execPath, '--import', network, workload.program ?? quorate, ...localArgs];
  }

  private toEnvironment(workload: Workload): Variables {
    return {
      ...Object.fromEntries(
        Object.entries(workload.env).map(([name, value]) => [
          name,
          this.toLocalPath(workload, value),
        ]),
      ),
      ...(this.canMount ? {} : { TMPDIR: join(this.directory, 'missing') }),
      ...(workload.hasTemporarySpace === true && { TMPDIR: `${this.findVolume(workload)}.tmp` }),
      ...isolatedAwsEnvironment,
      ...secretVariables,
      PATH: process.env['PATH'] ?? '',
      TEST_HOSTS_FILE: this.hostsFile,
      TEST_OWN_ADDRESS: this.findAddress(workload),
    };
  }
}
