/** Runs a copy of docs/deploy/ with Docker Compose, which talks to podman's Docker API. */
import { expect } from 'chai';
import { spawn } from 'node:child_process';
import { cpSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { openFilesMax, podman, processesMax } from '../../../scripts/system/podman.js';
import { requireSandbox, workDirectory } from '../../../scripts/system/sandbox.js';
import type { ConnectOptions } from '../../../src/client/index.js';
import { deployDirectory, type Variables } from '../../processes/deploy/deploy-files.js';
import { waitUntil } from './checks.js';
import type { Site } from './container-scenario.js';
import { expectGracefulExit, runOrExplain } from './containers.js';

const engineUrl = 'unix:///run/podman.sock';
const nodes = ['q0', 'q1', 'q2'];

/** Starts podman's Docker API, which ends with the sandbox. */
export async function startEngine(): Promise<void> {
  requireSandbox();
  spawn('podman', ['system', 'service', '--time=0', engineUrl], { stdio: 'ignore' });
  await waitUntil("podman's service answers", () => podman(`--url=${engineUrl}`, 'version'));
}

export interface ProjectOptions {
  readonly name: string;
  /** The first three bytes of the addresses in the project's network. */
  readonly subnet: string;
  /** The service that takes backups or runs the agent. */
  readonly companion: 'backup' | 'standby';
  /** The lines of the file `.env`. */
  readonly variables: Variables;
  /** A second project on one machine cannot publish the same ports, so it publishes gRPC from this one on. */
  readonly firstPort?: number;
}

export class ComposeProject implements Site {
  readonly client: ConnectOptions;
  private readonly directory: string;
  private readonly addresses = new Map<string, string>();
  private addressCount = 0;
  private options: ProjectOptions;

  constructor(options: ProjectOptions) {
    this.options = options;
    this.directory = join(workDirectory, options.name);
    cpSync(deployDirectory, this.directory, { recursive: true });
    const published = nodes.map(
      (node) => [`${node}:7400`, `127.0.0.1:${this.findPort(node)}`] as const,
    );
    this.client = {
      endpoints: published.map(([, address]) => address),
      addressMap: Object.fromEntries(published),
    };
  }

  get members(): readonly string[] {
    return [...nodes, this.options.companion];
  }

  readonly quorate = (line: string): Promise<string> =>
    this.compose(
      'exec',
      '-T',
      '--interactive=false',
      this.options.companion,
      'quorate',
      ...line.split(' '),
    );

  async start(): Promise<void> {
    for (const service of [...nodes, 'backup', 'standby'])
      this.addresses.set(service, `${this.options.subnet}.${10 + this.addressCount++}`);
    await this.bringUp();
  }

  async stop(): Promise<void> {
    await this.compose('down');
  }

  async restart(member: string): Promise<void> {
    await this.compose('stop', member);
    await expectGracefulExit(this.nameContainer(member));
    await this.compose('start', member);
    await this.waitUntilReady(member);
  }

  async exchangeAddresses(): Promise<void> {
    await this.compose('rm', '--stop', '--force', 'q1', 'q2');
    const [first = '', second = ''] = [this.addresses.get('q1'), this.addresses.get('q2')];
    this.addresses.set('q1', second).set('q2', first);
    await this.bringUp('q1', 'q2');
  }

  /** Adds lines to `.env`, and starts the service that takes backups. */
  async startBackups(variables: Variables): Promise<void> {
    this.options = {
      ...this.options,
      companion: 'backup',
      variables: { ...this.options.variables, ...variables },
    };
    await this.bringUp();
  }

  private findPort(node: string): number {
    return (this.options.firstPort ?? 7400) + 10 * nodes.indexOf(node);
  }

  private nameContainer(service: string): string {
    return `${this.options.name}-${service}-1`;
  }

  private compose(...args: readonly string[]): Promise<string> {
    return runOrExplain('env', [
      `--chdir=${this.directory}`,
      '--ignore-environment',
      `PATH=${process.env['PATH']}`,
      `HOME=${this.directory}`,
      `DOCKER_HOST=${engineUrl}`,
      'docker-compose',
      '--progress=quiet',
      `--project-name=${this.options.name}`,
      ...args,
    ]);
  }

  private async bringUp(...services: readonly string[]): Promise<void> {
    this.writeFiles();
    await this.compose('up', '--detach', '--no-build', ...services);
    const format = '--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}';
    for (const member of this.members) {
      await this.waitUntilReady(member);
      const address = (await podman('inspect', format, this.nameContainer(member))).trim();
      expect(address, `the address of ${member}`).to.equal(this.addresses.get(member));
    }
  }

  /** Without systemd, podman runs a health check only on request. */
  private waitUntilReady(member: string): Promise<void> {
    return waitUntil(`${member} passes its health check`, () =>
      podman('healthcheck', 'run', this.nameContainer(member)),
    );
  }

  /** Writes `.env`, and a last Compose file with all that differs from a real deployment. */
  private writeFiles(): void {
    const { subnet, variables, firstPort } = this.options;
    const services = [
      ...nodes,
      'backup',
      ...(variables['STANDBY_FROM'] !== undefined ? ['standby'] : []),
    ];
    const describeService = (service: string): readonly string[] => [
      `  ${service}:`,
      // podman lacks the log driver `local`.
      '    logging: { driver: json-file }',
      `    ulimits: { nofile: ${openFilesMax}, nproc: ${processesMax} }`,
      `    networks: { default: { ipv4_address: ${this.addresses.get(service)} } }`,
      ...(firstPort !== undefined && nodes.includes(service)
        ? [`    ports: !override ['127.0.0.1:${this.findPort(service)}:7400']`]
        : []),
    ];
    const changes = [
      `networks: { default: { ipam: { config: [{ subnet: ${subnet}.0/24 }] } } }`,
      'services:',
      ...services.flatMap(describeService),
    ];
    writeFileSync(join(this.directory, 'changes.yaml'), changes.join('\n'));
    const COMPOSE_FILE = `${variables['COMPOSE_FILE'] ?? 'compose.yaml'}:changes.yaml`;
    const lines = Object.entries({ ...variables, COMPOSE_FILE }).map((pair) => pair.join('='));
    writeFileSync(join(this.directory, '.env'), lines.join('\n'));
  }
}
