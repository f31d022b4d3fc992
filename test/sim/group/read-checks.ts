/**
 * Checks each read index that a leader gives to a follower against the state of the whole group when the
 * request was sent. This is stricter than the clients' history, which needs a write in between to see a fault.
 */
import { noReplica } from '../../../raft/index.js';
import type { LogIndex, Message, RawNode, ReplicaId, Term } from '../../../raft/index.js';
import { Coverage } from '../coverage.js';

/** The circumstances in which a leader has answered a voter's request without a round of heartbeats. */
export const shortReads = [
  'at all',
  'in a joint configuration',
  'under an uncommitted membership',
  'beside a learner',
  'beside a reader',
  'during a transfer',
  'after the election of a newer leader',
  'for a repeated request',
  'for a voter that was rebuilt from a snapshot',
  'for a voter that began with an empty disk',
] as const;

/** What the group has achieved so far, whether or not all members know of it. */
export interface GroupFacts {
  readonly commitIndex: LogIndex;
  readonly newestLeaderTerm: Term;
}

interface SentRequest extends GroupFacts {
  arrivals: number;
}

export class ReadChecks {
  readonly shortReads = new Coverage(shortReads);
  readonly rebuilt = new Set<ReplicaId>();
  readonly newcomers = new Set<ReplicaId>();
  private readonly requests = new Map<string, SentRequest>();
  /** The request that the latest message was, if it was one. */
  private arrived: SentRequest | undefined;

  received(message: Message): void {
    this.arrived = message.type === 'readIndex' ? this.requests.get(message.context) : undefined;
    if (this.arrived !== undefined) this.arrived.arrivals++;
  }

  sent(message: Message, sender: RawNode, facts: GroupFacts): void {
    if (message.type === 'readIndex') {
      const { commitIndex, newestLeaderTerm } = facts;
      this.requests.set(message.context, { commitIndex, newestLeaderTerm, arrivals: 0 });
    }
    if (message.type !== 'readIndexReply' || message.refused) return;
    const { from, to, term, index, context } = message;
    const request = this.requests.get(context);
    if (request === undefined) throw new Error(`${from} answers ${context}, which nobody sent`);
    if (term < request.newestLeaderTerm || index < request.commitIndex)
      throw new Error(
        `stale read index: ${from} answers ${context} with ${index} in term ${term}, but before ` +
          `it, term ${request.newestLeaderTerm} had a leader and ${request.commitIndex} was committed`,
      );
    if (request === this.arrived)
      this.countShortRead(sender, to, request.arrivals > 1, term < facts.newestLeaderTerm);
  }

  private countShortRead(
    leader: RawNode,
    requester: ReplicaId,
    isRepeated: boolean,
    isDeposed: boolean,
  ): void {
    const { membership: current, commitIndex, transferTo } = leader.status();
    const { incoming, outgoing, learners, members } = current.membership;
    // A sole voter needs no reply to its round, so it answers a learner at once on either path.
    if (!incoming.includes(requester)) return;
    const readers = members.filter(({ isReader }) => isReader === true);
    const circumstances: Record<(typeof shortReads)[number], boolean> = {
      'at all': true,
      'in a joint configuration': outgoing.length > 0,
      'under an uncommitted membership': current.index > commitIndex,
      'beside a learner': learners.length > readers.length,
      'beside a reader': readers.length > 0,
      'during a transfer': transferTo !== noReplica,
      'after the election of a newer leader': isDeposed,
      'for a repeated request': isRepeated,
      'for a voter that was rebuilt from a snapshot': this.rebuilt.has(requester),
      'for a voter that began with an empty disk': this.newcomers.has(requester),
    };
    for (const name of shortReads) if (circumstances[name]) this.shortReads.count(name);
  }
}
