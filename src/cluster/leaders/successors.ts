/**
 * Chooses the target of a leadership transfer.
 *
 * Raft requires only that the target has stored the log. But a new leader serves no request before it
 * has also applied it, and a new replica stores a log much faster than it applies it. So a successor is
 * *ready* if it shortly stores and applies what the leader had when it asked. For example, a leader at
 * index 9,000 hands over to a follower that soon reports 9,000, even if the leader is at 9,400 by then.
 * The target is fixed because a follower under load never has the latest index.
 *
 * Raft's messages carry no applied index, so it comes from the status of the candidate's node.
 */
import type { GroupStatusMessage } from '../../../proto/messages.js';
import { noReplica, type LogIndex, type NodeId } from '../../../raft/index.js';
import type { Group } from '../../group/group.js';
import type { ReplicaRecord } from '../../meta/topology/topology.js';
import type { Log } from '../../observe/log.js';
import type { Clock } from '../../runtime/clock.js';
import { KvError } from '../../runtime/errors.js';
import { pollUntil } from '../../runtime/retry.js';
import { withTimeout } from '../../runtime/waits.js';

/**
 * A successor must store the committed entries within a round trip plus this time. The limit is low
 * because writes wait during a transfer until the successor has the whole log.
 */
const storeLagMsMax = 250;
const storePollIntervalMs = 50;

/**
 * A successor must then apply the entries within a round trip plus this time. A busy follower defers
 * that by up to 225 ms by default (`raft/commit-throttle.ts`).
 */
const applyLagMsMax = 500;
const applyPollIntervalMs = 100;

/** A node that takes a round trip plus this time to send its status counts as silent. */
const answerMsMax = 1000;

/** A leader that must leave stops waiting once the smallest backlog has not shrunk for this long. */
export const stalledMsMax = 30_000;

export type LedGroup = Pick<Group<unknown>, 'id' | 'distanceMs' | 'isLeader' | 'status'>;

export type AppliedReplica = Pick<
  GroupStatusMessage,
  'groupId' | 'replicaId' | 'appliedIndex' | 'restoring'
>;

/** Says what a leader does if no candidate is ready. */
export type Urgency =
  /** It keeps the leadership. */
  | 'optional'
  /** It keeps it while a candidate is catching up, and otherwise takes the one with the smallest backlog. */
  | 'required'
  /** It takes the candidate with the smallest backlog at once. */
  | 'immediate';

export interface SuccessorsOptions {
  readonly clock: Clock;
  readonly log: Log;
  /** Returns the status of the replicas on another node. Rejects with KvError if it does not answer. */
  readonly fetchReplicas: (node: NodeId) => Promise<readonly AppliedReplica[]>;
}

interface Assessment {
  readonly candidate: ReplicaRecord;
  /** The entries that the candidate has not applied in time: 0 if it is ready, and Infinity if it does not say. */
  readonly backlog: number;
}

/** The wait of a leader that must leave. */
interface Wait {
  readonly smallestBacklog: number;
  readonly shrunkAtMs: number;
  readonly checkedAtMs: number;
}

export class Successors {
  private readonly options: SuccessorsOptions;
  /** The status requests in flight. All groups share them, because a status lists all replicas of its node. */
  private readonly requests = new Map<NodeId, Promise<readonly AppliedReplica[]>>();
  private readonly waits = new WeakMap<LedGroup, Wait>();
  private isClosed = false;

  constructor(options: SuccessorsOptions) {
    this.options = options;
  }

  /**
   * Resolves to the first of the candidates that is ready. It never resolves to one that lacks the
   * log, nor to any if the leadership has ended meanwhile or is being transferred.
   */
  async choose(
    group: LedGroup,
    candidates: readonly ReplicaRecord[],
    urgency: Urgency,
  ): Promise<ReplicaRecord | undefined> {
    const assessments = candidates.map((candidate) => this.assess(group, candidate));
    // The loop may return early, and reports an error of any assessment that it does reach.
    void Promise.allSettled(assessments);
    let best: Assessment | undefined;
    for (const pending of assessments) {
      const next = await pending;
      if (next !== undefined && (best === undefined || next.backlog < best.backlog)) best = next;
      if (best?.backlog === 0) break;
    }
    if (best === undefined || this.hasEnded(group)) return undefined;
    if (best.backlog > 0 && !this.acceptsBacklog(group, best, urgency)) return undefined;
    this.waits.delete(group);
    return best.candidate;
  }

  close(): void {
    this.isClosed = true;
  }

  private hasEnded(group: LedGroup): boolean {
    return this.isClosed || !group.isLeader || group.status().transferTo !== noReplica;
  }

  /** Resolves to undefined if the candidate cannot lead, or does not store the log in time. */
  private async assess(group: LedGroup, candidate: ReplicaRecord): Promise<Assessment | undefined> {
    const { clock } = this.options;
    const { commitIndex, appliedIndex } = group.status();
    const storing = {
      intervalMs: storePollIntervalMs,
      timeoutMs: storeLagMsMax + group.distanceMs,
    };
    const isStored = await pollUntil(
      clock,
      storing,
      () => this.hasEnded(group) || hasStored(group, candidate, commitIndex),
    );
    if (isStored === undefined || this.hasEnded(group)) return undefined;
    const applying = {
      intervalMs: applyPollIntervalMs,
      timeoutMs: applyLagMsMax + group.distanceMs,
    };
    let backlog = Infinity;
    await pollUntil(clock, applying, async () => {
      const reached = await this.fetchAppliedIndex(group, candidate);
      if (reached !== undefined) backlog = Math.max(0, appliedIndex - reached);
      return reached === undefined || backlog === 0 || this.hasEnded(group);
    });
    return { candidate, backlog };
  }

  /** Resolves to undefined if the node is silent, or its replica has no usable state. */
  private async fetchAppliedIndex(
    { id, distanceMs }: LedGroup,
    { node, replica }: ReplicaRecord,
  ): Promise<LogIndex | undefined> {
    const request = this.requests.get(node) ?? this.requestStatus(node);
    this.requests.set(node, request);
    const limitMs = answerMsMax + distanceMs;
    const replicas = await withTimeout(this.options.clock, limitMs, request, () => []);
    const found = replicas.find(
      ({ groupId, replicaId }) => groupId === id && replicaId === replica,
    );
    return found?.restoring === false ? found.appliedIndex : undefined;
  }

  private requestStatus(node: NodeId): Promise<readonly AppliedReplica[]> {
    return this.options
      .fetchReplicas(node)
      .catch((error: unknown) => {
        if (error instanceof KvError) return [];
        throw error;
      })
      .finally(() => this.requests.delete(node));
  }

  /** Every wait ends, because a backlog cannot shrink for ever. */
  private acceptsBacklog(group: LedGroup, best: Assessment, urgency: Urgency): boolean {
    if (urgency !== 'required') return urgency === 'immediate';
    const nowMs = this.options.clock.monotonicMs();
    const last = this.waits.get(group);
    // After a long gap, the last wait was for another transfer.
    const startsAnew =
      last === undefined ||
      best.backlog < last.smallestBacklog ||
      nowMs - last.checkedAtMs > stalledMsMax;
    const wait = startsAnew ? { smallestBacklog: best.backlog, shrunkAtMs: nowMs } : last;
    this.waits.set(group, { ...wait, checkedAtMs: nowMs });
    const fields = { group: group.id, to: best.candidate.node, backlog: best.backlog };
    if (last === undefined)
      this.options.log('info', fields, 'the leader waits for a successor to apply the log');
    if (nowMs - wait.shrunkAtMs < stalledMsMax) return false;
    this.options.log('warn', fields, 'the leader hands over to a replica that does not catch up');
    return true;
  }
}

/** Returns true if the candidate is a voter in service, responds, and has the log up to `index`. */
function hasStored(group: LedGroup, { replica }: ReplicaRecord, index: LogIndex): boolean {
  const peer = group.status().progress.find(({ id }) => id === replica);
  if (peer === undefined || peer.learner || peer.quarantine !== undefined) return false;
  return peer.recentlyActive && peer.match >= index;
}
