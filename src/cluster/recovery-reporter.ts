/**
 * Reports forced recoveries to the metadata group. A group's leader detects an unrecorded
 * recovery when its own generation is higher than the topology's, and repeats the report until it
 * is recorded. The group's membership does not change until then. After a recovery of the metadata
 * group itself, every shard reports its members, because recent changes may have been lost.
 * A closed shard also reports its closure, if that was among them.
 */
import { isJoint, isReader, type GroupId, type RaftStatus } from '../../raft/index.js';
import type { HostedGroup } from '../group/host.js';
import type { CommandOf } from '../meta/commands/schema.js';
import { getGroupGeneration, findShard } from '../meta/topology/topology.js';
import type { Cancel, Clock } from '../runtime/clock.js';
import type { Log } from '../observe/log.js';
import type { ShardClosure } from '../shard/apply/command.js';
import type { ClusterView } from './cluster-view.js';
import { findLostClosure } from './shard-closure.js';

export interface RecoveryReporterOptions {
  readonly clock: Clock;
  readonly log: Log;
  readonly host: { readonly allGroups: () => readonly RecoveredGroup[] };
  readonly view: Pick<ClusterView, 'topology'>;
  /** Returns the closure of a local shard, and undefined for the metadata group. */
  readonly getClosure: (group: GroupId) => ShardClosure | undefined;
  /**
   * Proposes a JSON-encoded metadata command. Rejects if the metadata group is unreachable or
   * rejects the command.
   */
  readonly run: (command: string) => Promise<unknown>;
}

/** The properties of a local Raft group that the reporter reads. */
type RecoveredGroup = Pick<HostedGroup, 'id' | 'isLeader' | 'generation' | 'status'>;

const checkIntervalMs = 1000;

export class RecoveryReporter {
  readonly close: Cancel;
  private readonly options: RecoveryReporterOptions;
  /** Each group has at most one report in flight, and does not wait for those of other groups. */
  private readonly reportsInFlight = new Set<GroupId>();
  private isReportingClosure = false;

  constructor(options: RecoveryReporterOptions) {
    this.options = options;
    this.close = options.clock.every(checkIntervalMs, () => this.reportRecoveries());
  }

  private reportRecoveries(): void {
    const { host, view, getClosure } = this.options;
    const { topology } = view;
    if (topology.version === 0) return;
    for (const group of host.allGroups()) {
      if (!group.isLeader || this.reportsInFlight.has(group.id)) continue;
      const logged = getClosure(group.id);
      const lost = logged && findLostClosure(topology, logged);
      if (lost !== undefined) void this.reportClosure(group.id, JSON.stringify(lost));
      if (group.generation <= getGroupGeneration(topology, group.id)) continue;
      const members = listCommittedMembers(group.status());
      if (members.length > 0) void this.reportRecovery(group, members);
    }
  }

  /** All shards have the same closure, so one report at a time is enough. */
  private async reportClosure(group: GroupId, command: string): Promise<void> {
    const { log, run } = this.options;
    if (this.isReportingClosure) return;
    this.isReportingClosure = true;
    try {
      await run(command);
      log('warn', { group }, 'recorded the closure that a forced recovery had lost');
    } catch (error) {
      log(
        'warn',
        { group, error: String(error) },
        'cannot record the closure of this shard yet: retrying',
      );
    } finally {
      this.isReportingClosure = false;
    }
  }

  private async reportRecovery(
    recovered: RecoveredGroup,
    members: RecoveredMembers,
  ): Promise<void> {
    const { log, run, view } = this.options;
    const { id: group, generation } = recovered;
    const { membership } = recovered.status().membership;
    const readers = (findShard(view.topology, group)?.readers ?? [])
      .map(({ replica }) => replica)
      .filter((replica) => isReader(membership, replica));
    this.reportsInFlight.add(group);
    try {
      const kind = 'recoverGroup';
      const command: CommandOf<typeof kind> = {
        kind,
        group,
        generation,
        members,
        ...(readers.length > 0 && { readers }),
      };
      await run(JSON.stringify(command));
      log(
        'warn',
        { group, generation, members: members.map(({ replica }) => replica) },
        'recorded after a forced recovery: missing replicas are rebuilt',
      );
    } catch (error) {
      // The metadata group has no leader yet, or no longer knows this node. The next check retries
      // the report.
      log(
        'warn',
        { group, generation, error: String(error) },
        'cannot record the forced recovery yet: retrying',
      );
    } finally {
      this.reportsInFlight.delete(group);
    }
  }
}

type RecoveredMembers = CommandOf<'recoverGroup'>['members'];

/**
 * Lists all members of the group, or none while a membership change is in progress. The list must
 * be complete, or a recovered metadata group would not know about recently added members. Surplus
 * members are dropped from the end, so the leader comes first, then voters from newest to oldest,
 * then learners. Readers are reported separately.
 */
function listCommittedMembers({ id, membership, commitIndex }: RaftStatus): RecoveredMembers {
  const { index, membership: now } = membership;
  if (index > commitIndex || isJoint(now)) return [];
  const rank = (member: number): number =>
    member === id ? 0 : now.incoming.some((voter) => voter === member) ? 1 : 2;
  return now.members
    .filter((member) => !member.isReader)
    .map((member) => ({ replica: member.id, node: member.node }))
    .toSorted((a, b) => rank(a.replica) - rank(b.replica) || b.replica - a.replica);
}
