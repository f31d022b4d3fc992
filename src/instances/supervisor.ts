/** Runs the instances of a host, and carries out the steps that bring them to the wanted number. */
import { instanceLabel } from '../config/instance-label.js';
import type { Config } from '../config/config.js';
import { messageOf } from '../errors.js';
import { noCluster, type NodeRecord } from '../meta/topology.js';
import type { Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import * as folders from './folders.js';
import { InstanceProcess } from './instance-process.js';
import { configOf, folderOf } from './layout.js';
import { nextStep, receiversAmong, type Labels, type Step } from './steps.js';

const lookEveryMs = 500;
/** Longest delay of a stop by replicas that move within the host, and the time between two looks at them. */
const movesMsMax = 5000;
const movesEveryMs = 50;

export interface SupervisorOptions {
  readonly config: Config;
  /** Wanted number of instances. */
  readonly count: number;
  /** Instances 1 to `count`, and those above it that still have a node. */
  readonly instances: readonly number[];
  readonly program: string;
  readonly clock: Clock;
  readonly log: Log;
}

export class Supervisor {
  private readonly options: SupervisorOptions;
  private readonly instances: Set<number>;
  private readonly processes = new Map<number, InstanceProcess>();
  private readonly labels: Labels;
  /** Last warning on each subject: a lasting one is logged once. */
  private readonly warnings = new Map<string, string>();
  private topology = noCluster;
  /** Node of instance 1, once it is in a cluster. */
  private first: NodeRecord | undefined;
  private isStopping = false;

  constructor(options: SupervisorOptions) {
    const { labels, dataDirectory } = options.config;
    const host = folders.inheritedHost(dataDirectory);
    const given = labels.map((label) => label.split('=') as [string, string]);
    this.options = options;
    this.instances = new Set(options.instances);
    this.labels = { ...Object.fromEntries(given), ...(host === undefined ? {} : { host }) };
  }

  /** Resolves after `stop`, or when instance 1 cannot start. That one locks the directory, so it goes first. */
  async run(): Promise<void> {
    const { dataDirectory } = this.options.config;
    if ((await this.start(1)?.started) !== true) return;
    for (const instance of folders.storedInstances(dataDirectory))
      await this.attempt(`instance ${instance}`, () => {
        const folder = folderOf(dataDirectory, instance);
        // One that has not joined yet must wait for the labels of instance 1.
        if (folders.hasJoined(folder)) this.start(instance);
      });
    while (!this.isStopping) {
      await this.attempt('this host', () => this.look());
      await this.pause(lookEveryMs);
    }
  }

  /** Resolves with true if all instances have stopped in order. */
  async stop(): Promise<boolean> {
    this.isStopping = true;
    const moves = this.attempt('moving replicas', () => this.finishMoves());
    await Promise.race([moves, this.pause(movesMsMax)]);
    const stopped = await Promise.all([...this.processes.values()].map((each) => each.stop()));
    return stopped.every(Boolean);
  }

  /**
   * Stops all instances but those that receive a replica from another one. At the end of such a move this host has
   * two of four voters, and the shard would lose its majority if both stopped.
   */
  private async finishMoves(): Promise<void> {
    const nodes = this.serving.flatMap(({ node }) => node ?? []);
    if (nodes.length < 2) return;
    await this.ask();
    const others = this.serving.filter((each) => !this.receives(each, nodes));
    // The cluster begins further moves until it misses an instance. `stop` collects the results.
    await Promise.all(others.map((each) => each.stop()));
    while (this.serving.length > 0) {
      await this.ask();
      if (!this.serving.some((each) => this.receives(each, nodes))) return;
      await this.pause(movesEveryMs);
    }
  }

  private receives({ node }: InstanceProcess, from: readonly number[]): boolean {
    return receiversAmong(this.topology, from).some((to) => to === node);
  }

  private get serving(): readonly InstanceProcess[] {
    return [...this.processes.values()].filter(({ node }) => node !== undefined);
  }

  private start(instance: number): InstanceProcess | undefined {
    if (this.isStopping || this.processes.has(instance)) return undefined;
    const config = (): Config => this.configOf(instance);
    const started = new InstanceProcess({ ...this.options, instance, config });
    this.processes.set(instance, started);
    return started;
  }

  /** Gives each start the labels of the host: an instance whose folder was emptied joins as a new node. */
  private configOf(instance: number): Config {
    const config = configOf(this.options.config, instance);
    const labels = { ...this.labels, ...this.first?.labels, [instanceLabel]: String(instance) };
    return {
      ...config,
      labels: Object.entries(labels).map((pair) => pair.join('=')),
      weight: this.first?.weight ?? config.weight,
    };
  }

  private async look(): Promise<void> {
    const { config, count } = this.options;
    await this.ask();
    const first = folders.nodeIn(config.dataDirectory, this.topology);
    if (first === undefined) {
      if (count > 1)
        this.warn(
          'this host',
          'new instances start when instance 1 is in a cluster: see quorate cluster init',
        );
      return;
    }
    this.first = first;
    this.advise(first);
    for (const instance of this.instances) {
      if (this.isStopping) return;
      await this.attempt(`instance ${instance}`, () => {
        const { topology, labels } = this;
        const folder = folderOf(config.dataDirectory, instance);
        const own = {
          node: folders.nodeIn(folder, topology),
          isLeaving: folders.isLeaving(folder),
        };
        return this.take(instance, nextStep({ topology, instance, count, first, labels, ...own }));
      });
    }
  }

  private advise({ id, labels: { host } }: NodeRecord): void {
    const { count } = this.options;
    const shards = this.topology.shards.length;
    if (shards < count)
      this.warn(
        'shards',
        `${shards} are too few to use ${count} instances: add some with quorate shard split`,
      );
    if (host !== undefined && host !== (this.labels['host'] ?? host))
      this.warn(
        'labels',
        `the cluster has host=${host}, which stays: change it with quorate node label ${id}`,
      );
  }

  private async take(instance: number, step: Step): Promise<void> {
    const folder = folderOf(this.options.config.dataDirectory, instance);
    switch (step.kind) {
      case 'none':
        return;
      case 'join':
        this.start(instance);
        return;
      case 'label':
        return this.ask({ kind: 'setLabels', node: step.node, labels: step.labels });
      case 'drain':
        folders.markLeaving(folder);
        return this.ask({ kind: 'drain', node: step.node });
      case 'undrain':
        await this.ask({ kind: 'undrain', node: step.node });
        folders.unmarkLeaving(folder);
        return;
      case 'remove':
        // Without force the cluster refuses a node that has a replica, however old this topology is.
        return this.ask({ kind: 'removeNode', node: step.node, force: false });
      case 'delete':
        return this.delete(instance, folder);
      case 'stop':
        await this.end(instance);
        this.warn(`instance ${instance}`, step.reason);
        return;
      case 'wait':
        this.warn(`instance ${instance}`, step.reason);
    }
  }

  private async end(instance: number): Promise<void> {
    await this.processes.get(instance)?.stop();
    this.processes.delete(instance);
  }

  private async delete(instance: number, folder: string): Promise<void> {
    const { count, log } = this.options;
    await this.end(instance);
    // Before the deletion, which may fail when the folder already looks like that of a new instance.
    if (instance > count) this.instances.delete(instance);
    await folders.deleteFolder(folder);
    log(
      'info',
      { instance, folder },
      `instance ${instance} has left the cluster, and its files are deleted`,
    );
  }

  /** Runs the command, if any, and updates the topology. */
  private async ask(command?: {
    readonly kind: string;
    readonly [field: string]: unknown;
  }): Promise<void> {
    const [asked] = this.serving;
    if (asked === undefined) throw new Error('no instance serves');
    const topology = await asked.ask(this.topology.version, command).catch((error: unknown) => {
      if (command === undefined) throw error;
      throw new Error(`${command.kind} has failed, and will be repeated: ${messageOf(error)}`, {
        cause: error,
      });
    });
    if (topology !== undefined && topology.version > this.topology.version)
      this.topology = topology;
    if (command !== undefined) this.options.log('info', { command }, 'a change of the cluster');
  }

  /** Logs a failure and continues: the instances still serve, and the next look tries again. */
  private async attempt(subject: string, act: () => Promise<void> | void): Promise<void> {
    try {
      await act();
    } catch (error) {
      this.warn(subject, messageOf(error));
    }
  }

  private warn(subject: string, text: string): void {
    if (this.warnings.get(subject) !== text) this.options.log('warn', {}, `${subject}: ${text}`);
    this.warnings.set(subject, text);
  }

  private pause(ms: number): Promise<void> {
    return new Promise((resolve) => {
      this.options.clock.after(ms, resolve);
    });
  }
}
