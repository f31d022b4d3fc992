/**
 * Finds the changes for which Redis sends no keyspace notification, by comparing two replies to INFO.
 * Its section `commandstats` counts the calls of every command, also within scripts and transactions,
 * and under the original name if the command was renamed.
 */
import { describeFlush, failoverCause, reshardingCause } from '../followed-server.js';

/** These commands remove or exchange keys without naming them. */
const flushCommands = /^(flushall|flushdb|swapdb|sflush|trimslots|cluster\|(flushslot|reset))$/;
/** These commands change a stream's consumer groups without a notification. */
const groupCommands = /^(xreadgroup|xack|xackdel|xdelex|xnack|xclaim|xautoclaim)$/;
/** These commands use types that Quorate lacks: those of modules, which have a dot, vector sets and arrays. */
const moduleCommands = /\.|^vadd$|^ar/;

export class ServerState {
  private readonly fields: ReadonlyMap<string, string>;
  private readonly calls = new Map<string, number>();

  /** `info` is the reply to INFO ALL, followed in a cluster by the reply to CLUSTER INFO. */
  constructor(info: string) {
    const lines = info.matchAll(/^([^:\r\n]+):(.*)$/gm);
    this.fields = new Map(Array.from(lines, ([, name = '', value = '']) => [name, value]));
    for (const [, command = '', count] of info.matchAll(/^cmdstat_(.+?):calls=(\d+)/gm))
      this.calls.set(command.toLowerCase(), Number(count));
  }

  /** A random text that is new after each start of a server. */
  get runId(): string | undefined {
    return this.fields.get('run_id');
  }

  get evictedKeyCount(): number {
    return Number(this.fields.get('evicted_keys') ?? 0);
  }

  hasKeys(database: number): boolean {
    return this.fields.has(`db${database}`);
  }

  /** Returns the reason why this server cannot be followed through notifications, if there is one. */
  findObstacle(): string | undefined {
    if (this.fields.get('role') !== 'master')
      return 'is a replica, whose data a resynchronization replaces without notifications: give the URL of its primary';
    if (this.runId === undefined || !this.calls.has('info'))
      return 'hides run_id or commandstats in INFO, so a restart or a FLUSHALL would go unnoticed: import it without --follow';
    return undefined;
  }

  /** Returns what has happened since `earlier` that may have changed any key unnoticed, if anything has. */
  findLoss(earlier: ServerState): string | undefined {
    const hasChanged = (field: string): boolean =>
      this.fields.get(field) !== earlier.fields.get(field);
    // A promoted replica keeps its former replication id as `master_replid2`. The main id is no
    // evidence, because it also changes when a primary gets its first replica.
    const wasPromoted =
      hasChanged('master_replid2') && /[^0]/.test(this.fields.get('master_replid2') ?? '');
    if (hasChanged('run_id') || hasChanged('role') || wasPromoted) return failoverCause;
    if (hasChanged('cluster_my_epoch')) return reshardingCause;
    // Each reading of the state is a call of INFO, so that counter rises unless it was reset.
    if ((this.calls.get('info') ?? 0) <= (earlier.calls.get('info') ?? 0))
      return 'has reset its statistics, which may hide a FLUSHALL';
    const flush = this.findCall(flushCommands, earlier);
    if (flush !== undefined) return describeFlush(flush);
    if (this.findCall(/^config\|(set|resetstat)$/, earlier) !== undefined)
      return 'has executed CONFIG SET or RESETSTAT, so notifications may have been off for a while';
    if (this.findCall(/^debug$/, earlier) !== undefined)
      return 'has executed DEBUG, which can change keys without notifications';
    return undefined;
  }

  mayHaveChangedGroups(earlier: ServerState): boolean {
    return this.findCall(groupCommands, earlier) !== undefined;
  }

  /** Returns a command of a module that has run since `earlier`. A module need not send notifications. */
  findModuleCall(earlier: ServerState): string | undefined {
    return this.findCall(moduleCommands, earlier);
  }

  private findCall(commands: RegExp, earlier: ServerState): string | undefined {
    for (const [command, count] of this.calls)
      if (commands.test(command) && count !== (earlier.calls.get(command) ?? 0))
        return command.replace('|', ' ').toUpperCase();
    return undefined;
  }
}
