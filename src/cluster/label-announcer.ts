/**
 * Compares the `--labels` and `--weight` of a restarted node with the topology. Labels that the
 * topology lacks are added, which is how an existing cluster gets its zones. A different value only
 * causes a warning, because an operator may have set the topology's value later than the option.
 * Once the two agree, later changes by operators are no longer compared.
 */
import { messageOf } from '../runtime/errors.js';
import { applyCommand } from '../meta/commands/apply-command.js';
import type { CommandOf } from '../meta/commands/schema.js';
import { findNode, type NodeRecord, type Topology } from '../meta/topology/topology.js';
import type { Cancel, Clock } from '../runtime/clock.js';
import type { Log } from '../observe/log.js';
import { PeriodicTask } from '../runtime/tasks.js';

const checkIntervalMs = 1000;

export interface LabelAnnouncerOptions {
  readonly clock: Clock;
  readonly log: Log;
  readonly node: number;
  readonly labels: NodeRecord['labels'];
  /** The weight from the options, or undefined if they leave it to the cluster. */
  readonly weight: number | undefined;
  readonly topology: () => Topology;
  /** Proposes the command to the metadata group, and rejects if it is not applied. */
  readonly propose: (command: CommandOf<'setLabels'>, ifVersion: number) => Promise<unknown>;
}

export class LabelAnnouncer {
  readonly close: Cancel;
  /**
   * The warnings about labels or a weight in the options that differ from the topology, and so have
   * no effect.
   */
  warnings: readonly string[] = [];
  private readonly options: LabelAnnouncerOptions;
  private hasLoggedError = false;

  constructor(options: LabelAnnouncerOptions) {
    this.options = options;
    const checks = new PeriodicTask(options.clock, checkIntervalMs, () => this.compare()).start();
    this.close = () => checks.stop();
  }

  private compare(): Promise<void> | void {
    const { node, labels, weight } = this.options;
    const topology = this.options.topology();
    const known = findNode(topology, node);
    if (known === undefined || known.state === 'removed') return;
    const command = { kind: 'setLabels', node, labels: { ...labels, ...known.labels } } as const;
    const { result } = applyCommand(topology, { command });
    if (result.kind === 'done' && result.changed) return this.announce(command, topology.version);
    const warnings = Object.entries(labels).flatMap(([name, value]) => {
      const current = known.labels[name];
      if (current === value) return [];
      const remedy =
        current === undefined && result.kind === 'refused'
          ? result.message
          : `the cluster has ${name}=${current}: correct the option, or run \`quorate node label ${node} ${name}=${value}\``;
      return `--labels ${name}=${value} has no effect, because ${remedy}`;
    });
    if (weight !== undefined && weight !== known.weight)
      warnings.push(
        `--weight ${weight} has no effect, because the cluster has ${known.weight}: correct the option, or run ` +
          `\`quorate node weight ${node} ${weight}\``,
      );
    this.warnings = warnings;
    if (warnings.length === 0) this.close();
  }

  private async announce(command: CommandOf<'setLabels'>, version: number): Promise<void> {
    const { propose, log } = this.options;
    try {
      await propose(command, version);
      log('info', { labels: command.labels }, 'announced the new labels of this node');
    } catch (error) {
      if (!this.hasLoggedError)
        log(
          'warn',
          { reason: messageOf(error) },
          'cannot announce the new labels of this node yet',
        );
      this.hasLoggedError = true;
    }
  }
}
