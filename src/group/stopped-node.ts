/**
 * Offline access to the data directory of a stopped node, to list its replicas and to force their
 * recovery.
 */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import {
  EntryKind,
  forceRecovery,
  nodeId,
  replicaId,
  type Entry,
  type NodeId,
  type RestoredState,
} from '../../raft/index.js';
import {
  RaftLog,
  readQuarantineMarker,
  RocksEngine,
  replicaPrefix,
  type Engine,
  type EngineBatch,
  type LogWrite,
  type RecoveredGroup,
} from '../../storage/index.js';
import { requireBinding } from '../config/host-platform.js';
import { MiB } from '../runtime/bytes.js';
import { recoverReplica, ReplicaDamaged, type Recovery } from './recover.js';
import type { PlannedRecovery, ReplicaListing } from './recovery-plan.js';

/**
 * Options for opening the Raft log offline. No entries are preloaded, because none are read and at
 * most one per group is written.
 */
const logOptions = {
  mustExist: true,
  segmentBytes: 64 * MiB,
  tailBytesMax: 0,
  heldSegmentsMax: 16,
};

/** Thrown if a recovery plan does not match this node's data. Nothing was changed. */
export class RecoveryRejected extends Error {
  override readonly name = 'RecoveryRefused';
}

/** Whether a forced recovery is carried out by this call, or was already completed earlier. */
export type RecoveryVerdict = 'recovers' | 'done before';

/** A state machine that keeps its whole state in memory, so that its batches need not be written. */
interface MemoryMachine {
  load(): Promise<void>;
  apply(entries: readonly Entry[], batch: EngineBatch): Promise<unknown>;
  onWritten(): void;
}

export class StoppedNode {
  private readonly node: NodeId;
  private readonly log: RaftLog;
  private readonly engine: Engine;
  /** Rejects when a write to the Raft log fails, and never resolves. */
  private readonly logFailure: Promise<never>;

  constructor(parts: {
    readonly node: number;
    readonly log: RaftLog;
    readonly engine: Engine;
    readonly failed: Promise<never>;
  }) {
    this.node = nodeId(parts.node);
    this.log = parts.log;
    this.engine = parts.engine;
    this.logFailure = parts.failed;
  }

  /**
   * Opens the data directory. Rejects with `EngineLocked` if the node is running, and with
   * `RaftLogDamaged` if the log is beyond repair. A torn write is repaired, as at a normal start.
   */
  static async open(directory: string, node: number): Promise<StoppedNode> {
    const state = join(directory, 'state');
    if (!existsSync(state)) {
      throw new RecoveryRejected(
        `${state} is missing: this node has no state (one with --engine memory keeps none)`,
      );
    }
    requireBinding();
    // Open the engine first, as a node does: its lock excludes a running node.
    const engine = await RocksEngine.open({ directory: state, memoryBytesMax: 16 * MiB });
    let fail: (error: Error) => void = () => undefined;
    const failed = new Promise<never>((_, reject) => {
      fail = reject;
    });
    // Avoid an unhandled rejection. The next write, if any, reports the failure.
    failed.catch(() => undefined);
    try {
      const at = join(directory, 'raft-log');
      const log = await RaftLog.open({ directory: at, ...logOptions, onFailure: fail });
      return new StoppedNode({ node, log, engine, failed });
    } catch (error) {
      await engine.close();
      throw error;
    }
  }

  async close(): Promise<void> {
    await this.log.close();
    await this.engine.close();
  }

  /** Lists the node's replicas in ascending order of group id. */
  async list(): Promise<readonly ReplicaListing[]> {
    const listings: ReplicaListing[] = [];
    for (const group of this.log.recovered) listings.push(await this.describeReplica(group));
    return listings;
  }

  /**
   * Durably makes this node's replica the only voter of its group. With `dryRun`, only validates
   * the plan. Throws `RecoveryRejected` if the replica does not match the plan. The group
   * applies `firstCommand` before any that is proposed after the recovery.
   */
  async recover(
    plan: PlannedRecovery,
    dryRun: boolean,
    firstCommand?: Uint8Array,
  ): Promise<RecoveryVerdict> {
    const { group, replica, generation } = plan;
    const recovered = this.log.recovered.find((each) => each.group === group);
    const reject = (detail: string): never => {
      throw new RecoveryRejected(
        `group ${group}, replica ${replica}: ${detail}: list and plan again`,
      );
    };
    if (recovered?.replica !== replica || plan.node !== this.node)
      return reject('this node has no such replica');
    if (recovered.generation === generation) return 'done before';
    const { lastIndex, lastTerm, usable, reason } = await this.describeReplica(recovered);
    if (!usable) return reject(reason);
    if (recovered.generation > generation)
      return reject(`it already has generation ${recovered.generation}`);
    if (lastIndex !== plan.lastIndex || lastTerm !== plan.lastTerm)
      return reject(`its log ends at ${lastIndex} of term ${lastTerm}, it has run since`);
    if (dryRun) return 'recovers';
    const { state, reset } = await this.restoreReplica(recovered);
    const member = { id: replicaId(replica), node: this.node };
    const forced = forceRecovery(state, member, generation);
    const entries: Entry[] = [...forced.entries];
    if (firstCommand !== undefined) {
      const index = state.lastIndex + entries.length + 1;
      entries.push({
        index,
        term: forced.hardState.term,
        kind: EntryKind.command,
        data: firstCommand,
      });
    }
    await this.append({ group: recovered.group, reset, ...forced, entries });
    return 'recovers';
  }

  /**
   * Returns a state machine that has applied the whole log of this node's replica, or undefined if the group has
   * no usable one here. Nothing is written.
   */
  async replay<M extends MemoryMachine>(
    group: number,
    createMachine: (engine: Engine, prefix: Uint8Array) => M,
  ): Promise<M | undefined> {
    const recovered = this.log.recovered.find((each) => each.group === group);
    if (recovered === undefined) return undefined;
    const { usable, appliedIndex, lastIndex: last } = await this.describeReplica(recovered);
    if (!usable) return undefined;
    const machine = createMachine(this.engine, replicaPrefix(recovered.group, recovered.replica));
    await machine.load();
    for (let from = appliedIndex + 1; from <= last;) {
      const entries = await this.log.read({ group: recovered.group, from, last, bytesMax: MiB });
      assert(entries.length > 0, 'the log of a usable replica continues from its applied entry');
      const commands = entries.filter(({ kind }) => kind === EntryKind.command);
      await machine.apply(commands, this.engine.batch());
      from += entries.length;
      machine.onWritten();
    }
    return machine;
  }

  private append(write: LogWrite): Promise<void> {
    const written = new Promise<void>((resolve) => {
      this.log.append(write, resolve);
    });
    return Promise.race([written, this.logFailure]);
  }

  private restoreReplica(recovered: RecoveredGroup): Promise<Recovery> {
    const { group, replica } = recovered;
    return recoverReplica(recovered, this.engine, replicaPrefix(group, replica));
  }

  /** Explains why forced recovery must not use a quarantined replica. Returns '' for others. */
  private async describeQuarantine({ group, replica }: RecoveredGroup): Promise<string> {
    const marker = await readQuarantineMarker(this.engine, replicaPrefix(group, replica));
    if (marker === undefined) return '';
    return (
      `it is quarantined (${marker.reason}); to recover from its damaged data, start its node and ` +
      'release it with `quorate shard repair --release`'
    );
  }

  private async describeReplica(recovered: RecoveredGroup): Promise<ReplicaListing> {
    const { group, replica, generation } = recovered;
    try {
      const { state, reason = await this.describeQuarantine(recovered) } =
        await this.restoreReplica(recovered);
      const usable = reason === '';
      return {
        group,
        replica,
        generation,
        node: this.node,
        ...summarizeLog(state),
        usable,
        reason,
      };
    } catch (error) {
      if (!(error instanceof ReplicaDamaged)) throw error;
      const logSummary = summarizeLog({ ...recovered, appliedIndex: 0 });
      const reason = error.message;
      return { group, replica, generation, node: this.node, ...logSummary, usable: false, reason };
    }
  }
}

type LogState = Pick<
  RestoredState,
  'hardState' | 'lastIndex' | 'termRuns' | 'memberships' | 'appliedIndex'
>;

function summarizeLog({
  hardState,
  lastIndex,
  termRuns,
  memberships,
  appliedIndex,
}: LogState): Pick<
  ReplicaListing,
  | 'term'
  | 'lastIndex'
  | 'lastTerm'
  | 'termRuns'
  | 'commitIndex'
  | 'appliedIndex'
  | 'majorities'
  | 'members'
> {
  const { incoming = [], outgoing = [], members = [] } = memberships.at(-1)?.membership ?? {};
  return {
    term: hardState.term,
    lastIndex,
    lastTerm: termRuns.at(-1)?.term ?? 0,
    termRuns,
    commitIndex: Math.max(hardState.commit, appliedIndex),
    appliedIndex,
    majorities: [incoming, outgoing].filter((voters) => voters.length > 0),
    members: members.map(({ id, node }) => ({ replica: id, node })),
  };
}
