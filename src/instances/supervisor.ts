/**
 * Supervises the instances of a host, and adds or drains instances until their number matches
 * `--instances`.
 */
import { instanceLabel } from '../config/instance-label.js';
import type { Config } from '../config/config.js';
import { messageOf } from '../runtime/errors.js';
import { emptyTopology, type NodeRecord } from '../meta/topology/topology.js';
import type { Clock } from '../runtime/clock.js';
import { sleep, withTimeout } from '../runtime/waits.js';
import type { Log } from '../observe/log.js';
import * as folders from './directories.js';
import { InstanceProcess } from './instance-process.js';
import { instanceConfig, instanceDirectory } from './layout.js';
import { listStoredInstances, type InstancePlan } from './plan.js';
import { nextInstanceStep, listReceivingNodes, type Labels, type InstanceStep } from './steps.js';

const reconcileIntervalMs = 500;
/**
 * The longest time that shutdown waits for replicas that are moving between this host's instances.
 */
const replicaMoveWaitMsMax = 5000;
const movePollIntervalMs = 50;

export interface SupervisorOptions extends InstancePlan {
  readonly config: Config;
  /** The path of the server's entry script. */
  readonly program: string;
  readonly clock: Clock;
  readonly log: Log;
}

export class Supervisor {
  /** True once an instance has refused its options. That ends `run`, because no restart would help. */
  hasInvalidOptions = false;
  private readonly options: SupervisorOptions;
  private readonly instanceNumbers: Set<number>;
  private readonly processes = new Map<number, InstanceProcess>();
  private readonly labels: Labels;
  /** The last warning for each subject, kept so that a persistent problem is logged only once. */
  private readonly lastWarningBySubject = new Map<string, string>();
  private topology = emptyTopology;
  /** The topology record of instance 1, once that instance belongs to a cluster. */
  private firstNode: NodeRecord | undefined;
  private isStopping = false;

  constructor(options: SupervisorOptions) {
    const { labels, dataDirectory } = options.config;
    const host = folders.findInheritedHostLabel(dataDirectory);
    const given = labels.map((label) => label.split('=') as [string, string]);
    this.options = options;
    this.instanceNumbers = new Set(options.instances);
    this.labels = { ...Object.fromEntries(given), ...(host === undefined ? {} : { host }) };
  }

  /**
   * Starts and reconciles the instances. Resolves after `stop`, or if instance 1 cannot start.
   * Instance 1 starts first, because it locks the data directory.
   */
  async run(): Promise<void> {
    const { dataDirectory } = this.options.config;
    if ((await this.startInstance(1)?.started) !== true) return;
    for (const instance of listStoredInstances(dataDirectory))
      await this.runLoggingErrors(`instance ${instance}`, () => {
        const directory = instanceDirectory(dataDirectory, instance);
        // An instance that has not joined yet starts later, once instance 1 has its `host` label.
        if (folders.hasJoined(directory)) this.startInstance(instance);
      });
    while (!this.isStopping && !this.hasInvalidOptions) {
      await this.runLoggingErrors('this host', () => this.reconcile());
      await sleep(this.options.clock, reconcileIntervalMs);
    }
  }

  /** Stops all instances, and resolves to true if they all exited cleanly. */
  async stop(): Promise<boolean> {
    this.isStopping = true;
    const moves = this.runLoggingErrors('moving replicas', () => this.finishReplicaMoves());
    await withTimeout(this.options.clock, replicaMoveWaitMsMax, moves, () => undefined);
    const stopped = await Promise.all([...this.processes.values()].map((each) => each.stop()));
    return stopped.every(Boolean);
  }

  /**
   * Stops the instances that are not receiving a replica from another instance on this host, and
   * waits for the remaining moves to finish. Near the end of such a move, this host has two of a
   * shard's four voters, so stopping both instances would cost the shard its majority.
   */
  private async finishReplicaMoves(): Promise<void> {
    const nodes = this.servingInstances.flatMap(({ node }) => node ?? []);
    if (nodes.length < 2) return;
    await this.syncWithCluster();
    const others = this.servingInstances.filter((each) => !this.isReceivingReplica(each, nodes));
    // Stop the other instances now, because the cluster keeps starting new moves until it sees an
    // instance disconnect. `stop` collects their exit results later.
    await Promise.all(others.map((each) => each.stop()));
    while (this.servingInstances.length > 0) {
      await this.syncWithCluster();
      if (!this.servingInstances.some((each) => this.isReceivingReplica(each, nodes))) return;
      await sleep(this.options.clock, movePollIntervalMs);
    }
  }

  private isReceivingReplica({ node }: InstanceProcess, from: readonly number[]): boolean {
    return listReceivingNodes(this.topology, from).some((to) => to === node);
  }

  private get servingInstances(): readonly InstanceProcess[] {
    return [...this.processes.values()].filter(({ node }) => node !== undefined);
  }

  private startInstance(instance: number): InstanceProcess | undefined {
    if (this.isStopping || this.processes.has(instance)) return undefined;
    const config = (): Config => this.buildConfig(instance);
    const onInvalidOptions = (): void => {
      this.hasInvalidOptions = true;
    };
    const started = new InstanceProcess({ ...this.options, instance, config, onInvalidOptions });
    this.processes.set(instance, started);
    return started;
  }

  /**
   * Builds an instance's options. Every start includes the host's labels, because an instance whose
   * directory was wiped joins as a new node.
   */
  private buildConfig(instance: number): Config {
    const config = instanceConfig(this.options.config, instance);
    const labels = { ...this.labels, ...this.firstNode?.labels, [instanceLabel]: String(instance) };
    return {
      ...config,
      instances: this.options.count,
      labels: Object.entries(labels).map((pair) => pair.join('=')),
      weight: this.firstNode?.weight ?? config.weight,
    };
  }

  private async reconcile(): Promise<void> {
    const { config, count } = this.options;
    await this.syncWithCluster();
    const firstNode = folders.findNodeInDirectory(config.dataDirectory, this.topology);
    if (firstNode === undefined) {
      if (count > 1)
        this.warnOnce(
          'this host',
          'new instances start when instance 1 is in a cluster: see quorate cluster init',
        );
      return;
    }
    this.firstNode = firstNode;
    this.warnAboutConfiguration(firstNode);
    for (const instance of this.instanceNumbers) {
      if (this.isStopping) return;
      await this.runLoggingErrors(`instance ${instance}`, () => {
        const { topology, labels } = this;
        const directory = instanceDirectory(config.dataDirectory, instance);
        const own = {
          node: folders.findNodeInDirectory(directory, topology),
          isLeaving: folders.isLeaving(directory),
        };
        return this.executeStep(
          instance,
          nextInstanceStep({ topology, instance, count, firstNode, labels, ...own }),
        );
      });
    }
  }

  private warnAboutConfiguration({ id, labels: { host } }: NodeRecord): void {
    const { count } = this.options;
    const shards = this.topology.shards.length;
    if (shards < count)
      this.warnOnce(
        'shards',
        `${shards} are too few to use ${count} instances: unless the autopilot is on, add some with quorate shard split`,
      );
    if (host !== undefined && host !== (this.labels['host'] ?? host))
      this.warnOnce(
        'labels',
        `the cluster has host=${host}, which stays: change it with quorate node label ${id}`,
      );
  }

  private async executeStep(instance: number, step: InstanceStep): Promise<void> {
    const directory = instanceDirectory(this.options.config.dataDirectory, instance);
    switch (step.kind) {
      case 'none':
        return;
      case 'join':
        this.startInstance(instance);
        return;
      case 'label':
        return this.syncWithCluster({ kind: 'setLabels', node: step.node, labels: step.labels });
      case 'drain':
        folders.markLeaving(directory);
        return this.syncWithCluster({ kind: 'drain', node: step.node });
      case 'undrain':
        await this.syncWithCluster({ kind: 'undrain', node: step.node });
        folders.unmarkLeaving(directory);
        return;
      case 'remove':
        // This is safe even with a stale topology, because without `force` the cluster refuses to
        // remove a node that has replicas.
        return this.syncWithCluster({ kind: 'removeNode', node: step.node, force: false });
      case 'delete':
        return this.deleteInstance(instance, directory);
      case 'stop':
        await this.stopInstance(instance);
        this.warnOnce(`instance ${instance}`, step.reason);
        return;
      case 'wait':
        this.warnOnce(`instance ${instance}`, step.reason);
    }
  }

  private async stopInstance(instance: number): Promise<void> {
    await this.processes.get(instance)?.stop();
    this.processes.delete(instance);
  }

  private async deleteInstance(instance: number, directory: string): Promise<void> {
    const { count, log } = this.options;
    await this.stopInstance(instance);
    // Forget the instance first. If the deletion fails halfway, its directory could be mistaken for
    // that of a new instance.
    if (instance > count) this.instanceNumbers.delete(instance);
    await folders.deleteInstanceDirectory(directory);
    log(
      'info',
      { instance, folder: directory },
      `instance ${instance} has left the cluster, and its files are deleted`,
    );
  }

  /**
   * Executes an optional metadata command through a serving instance, and refreshes the
   * supervisor's topology.
   */
  private async syncWithCluster(command?: {
    readonly kind: string;
    readonly [field: string]: unknown;
  }): Promise<void> {
    const [instanceProcess] = this.servingInstances;
    if (instanceProcess === undefined) throw new Error('no instance serves');
    const topology = await instanceProcess
      .request(this.topology.version, command)
      .catch((error: unknown) => {
        if (command === undefined) throw error;
        throw new Error(`${command.kind} has failed, and will be repeated: ${messageOf(error)}`, {
          cause: error,
        });
      });
    if (topology !== undefined && topology.version > this.topology.version)
      this.topology = topology;
    if (command !== undefined) this.options.log('info', { command }, 'a change of the cluster');
  }

  /**
   * Runs an action and logs its error instead of throwing. The instances keep serving, and the next
   * reconciliation retries.
   */
  private async runLoggingErrors(
    subject: string,
    action: () => Promise<void> | void,
  ): Promise<void> {
    try {
      await action();
    } catch (error) {
      this.warnOnce(subject, messageOf(error));
    }
  }

  private warnOnce(subject: string, text: string): void {
    if (this.lastWarningBySubject.get(subject) !== text)
      this.options.log('warn', {}, `${subject}: ${text}`);
    this.lastWarningBySubject.set(subject, text);
  }
}
