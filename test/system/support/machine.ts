/**
 * A machine that systemd-nspawn boots. Its disk is an overlay on the Debian root and on the package,
 * which npm has installed into /opt/quorate during the build of the image.
 */
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, mkdirSync, mkdtempSync, openSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { runCommand } from '../../../jepsen/shell.js';
import { nameServerAddress } from '../../../scripts/system/addresses.js';
import { baseRoot, locateImage } from '../../../scripts/system/cache.js';
import {
  listCgroupMounts,
  requireSandbox,
  workDirectory,
} from '../../../scripts/system/sandbox.js';
import { waitUntil } from './checks.js';
import type { Network } from './network.js';

const commandMsMax = 300_000;
const searchPath = '/opt/quorate/node_modules/.bin:/usr/local/bin:/usr/bin:/usr/sbin';

export class Machine {
  readonly name: string;
  /** The directory in which the test sees the machine's files. */
  readonly root: string;
  private readonly nspawnOptions: readonly string[];
  private nspawn: ChildProcess | undefined;

  private constructor(name: string, root: string, nspawnOptions: readonly string[]) {
    this.name = name;
    this.root = root;
    this.nspawnOptions = nspawnOptions;
  }

  /** Creates the machine's disk. `nspawnOptions` can attach further directories to it. */
  static async create(name: string, ...nspawnOptions: readonly string[]): Promise<Machine> {
    requireSandbox();
    const directory = join(workDirectory, 'machines', name);
    for (const part of ['root', 'upper', 'work'])
      mkdirSync(join(directory, part), { recursive: true });
    const root = join(directory, 'root');
    const layers = `lowerdir=${locateImage().installation}:${baseRoot},upperdir=${directory}/upper,workdir=${directory}/work`;
    await runCommand('mount', ['-t', 'overlay', '-o', layers, 'overlay', root]);
    writeFileSync(join(root, 'etc/hostname'), `${name}\n`);
    writeFileSync(join(root, 'etc/hosts'), '127.0.0.1 localhost\n');
    writeFileSync(join(root, 'etc/resolv.conf'), `nameserver ${nameServerAddress}\n`);
    return new Machine(name, root, nspawnOptions);
  }

  /** Boots the machine at this address, and points its name there. Resolves when its services have been started. */
  async boot(network: Network, address: string): Promise<void> {
    const namespace = await network.plugIn(this.name, address);
    network.names.point(this.name, address);
    const command = [
      'systemd-nspawn',
      '--quiet',
      '--boot',
      '--register=no',
      '--keep-unit',
      '--console=passive',
      '--resolv-conf=off',
      '--link-journal=no',
      `--network-namespace-path=${namespace}`,
      `--machine=${this.name}`,
      `--directory=${this.root}`,
      ...this.nspawnOptions,
    ];
    const joinCgroup = 'echo $$ > "$1/cgroup.procs" && shift && exec "$@"';
    const logFile = `${this.root}.log`;
    const log = openSync(logFile, 'a');
    const nspawn = spawn('sh', ['-c', joinCgroup, 'sh', await this.createCgroup(), ...command], {
      stdio: ['ignore', log, log],
      env: { PATH: searchPath, SYSTEMD_NSPAWN_UNIFIED_HIERARCHY: '1' },
    });
    closeSync(log);
    this.nspawn = nspawn;
    await waitUntil(`${this.name} boots`, async () => {
      if (nspawn.exitCode === null) await this.run('systemctl is-active multi-user.target');
    });
    if (nspawn.exitCode !== null)
      throw new Error(`${this.name} does not boot: ${readFileSync(logFile, 'utf8')}`);
  }

  /** Shuts the machine down in order, as its power button does. */
  async shutDown(): Promise<void> {
    const { nspawn } = this;
    if (nspawn?.exitCode !== null) throw new Error(`${this.name} is not running`);
    nspawn.kill('SIGTERM');
    await once(nspawn, 'exit');
  }

  /** Runs a shell script as the machine's root, and returns its output. Rejects if a command fails. */
  async run(script: string): Promise<string> {
    const init = await runCommand('pgrep', ['-x', '-P', String(this.nspawn?.pid), 'systemd']);
    const shell = ['env', '-i', `PATH=${searchPath}`, 'sh', '-ec', script];
    return runCommand('nsenter', ['--all', `--target=${init.trim()}`, ...shell], {
      timeoutMs: commandMsMax,
    });
  }

  /** Returns a property of a systemd unit, such as `NRestarts`. */
  async readProperty(unit: string, property: string): Promise<string> {
    return (await this.run(`systemctl show --value --property=${property} ${unit}`)).trim();
  }

  /** Machines in one cgroup would share the cgroups of their units, and stop each other's services. */
  private async createCgroup(): Promise<string> {
    const unified = (await listCgroupMounts()).find(({ fstype }) => fstype === 'cgroup2');
    if (unified === undefined) throw new Error('systemd needs a mount of cgroup2');
    return mkdtempSync(join(unified.target, `${this.name}-`));
  }
}
