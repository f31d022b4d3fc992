/**
 * Safety invariants that every scenario checks in addition to its recorded output, which could be
 * wrong. A violation throws. They hold within one generation, not across a forced recovery.
 */
import type { Entry, LogIndex, Message, ReplicaId, Term } from '../../../raft/index.js';
import { describeEntry, describeMessage } from './describe.js';
import type { ScenarioDisk } from './scenario-disk.js';

export class ScenarioLaws {
  private readonly leaders = new Map<Term, ReplicaId>();
  private readonly appliedEntries = new Map<LogIndex, string>();
  /** The highest index that any member applied: a write up to here may have been acknowledged. */
  private appliedMax: LogIndex = 0;
  private readonly readFloors = new Map<string, LogIndex>();

  /**
   * Creates the checker for the next generation, keeping the entries that its survivor had applied.
   */
  after(applied: LogIndex): ScenarioLaws {
    const next = new ScenarioLaws();
    for (const [index, text] of this.appliedEntries) {
      if (index <= applied) next.appliedEntries.set(index, text);
    }
    next.appliedMax = applied;
    return next;
  }

  /** Checks election safety (paper, figure 3): a term has at most one leader. */
  leads(id: ReplicaId, term: Term): void {
    const other = this.leaders.get(term) ?? id;
    if (other !== id) throw new Error(`${other} and ${id} both lead term ${term}`);
    this.leaders.set(term, id);
  }

  /**
   * Checks state machine safety (paper, figure 3): all members apply the same entry at each index.
   */
  applied(id: ReplicaId, entry: Entry): void {
    const text = describeEntry(entry);
    const known = this.appliedEntries.get(entry.index) ?? text;
    if (known !== text) throw new Error(`${id} applies ${text}, another applied ${known}`);
    this.appliedEntries.set(entry.index, text);
    this.appliedMax = Math.max(this.appliedMax, entry.index);
  }

  installed(id: ReplicaId, index: LogIndex): void {
    if (index > this.appliedMax) throw new Error(`${id} installs ${index}, applied by nobody`);
  }

  /**
   * Checks that acknowledgements, votes and vote requests are durable before they are sent.
   * Messages of a term older than the one on disk are exempt.
   */
  sent(id: ReplicaId, message: Message, disk: ScenarioDisk): void {
    const { hardState, lastIndex } = disk;
    if (message.term < hardState.term) return;
    const broken =
      (message.type === 'appendReply' && !message.rejected && message.index > lastIndex) ||
      (message.type === 'voteReply' &&
        message.granted &&
        (hardState.term !== message.term || hardState.vote !== message.to)) ||
      (message.type === 'vote' && (hardState.term !== message.term || hardState.vote !== id));
    if (broken) throw new Error(`promised before it was durable: ${describeMessage(message)}`);
  }

  readBegins(context: string): void {
    this.readFloors.set(context, this.appliedMax);
  }

  /** Checks linearizability: a read sees every write that was acknowledged before it began. */
  readAnswered(context: string, applied: LogIndex): void {
    const floor = this.readFloors.get(context);
    if (floor === undefined) throw new Error(`read ${context} was never asked`);
    if (applied < floor) throw new Error(`stale read ${context}: at ${applied} of ${floor}`);
    this.readFloors.delete(context);
  }
}
