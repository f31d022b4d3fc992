/**
 * The simulated state machine of one replica: a hash chain over all applied entries, which diverges
 * if an entry is skipped, repeated or replaced. Applies are not synced, so a crash rolls it back to
 * any state since the last flush.
 */
import type { Entry, LogIndex, MembershipAt, Term } from '../../../raft/index.js';
import type { SimRandom } from '../random.js';

/** The state of the state machine after applying one entry. */
export interface EngineState {
  readonly index: LogIndex;
  readonly term: Term;
  readonly hash: number;
}

/** The snapshot data that is sent to a lagging replica. */
export interface Image {
  readonly state: EngineState;
  readonly membership: MembershipAt;
}

const empty: EngineState = { index: 0, term: 0, hash: 0 };

export class SimEngine {
  /** The states since the last flush, from the durable one to the current one. */
  private states: EngineState[] = [empty];
  /** True, durably, while a snapshot is overwriting the old state. */
  restoringMarker = false;
  /** True if durable state was lost and no snapshot has replaced it yet. */
  isDamaged = false;
  /**
   * The membership of the last installed snapshot, which a restart needs to finish the log reset.
   */
  imageMembership: MembershipAt | undefined;

  get state(): EngineState {
    return this.states.at(-1) ?? empty;
  }

  /** The last applied index that survives a crash. */
  get durableIndex(): LogIndex {
    return this.states[0]?.index ?? 0;
  }

  apply(entry: Entry): EngineState {
    const { index, hash } = this.state;
    if (this.restoringMarker) throw new Error(`entry ${entry.index} applied to a broken state`);
    if (entry.index !== index + 1) throw new Error(`entry ${entry.index} applied after ${index}`);
    const next = { index: entry.index, term: entry.term, hash: chained(hash, entry) };
    this.states.push(next);
    return next;
  }

  /** Makes the present state durable. */
  flush(): void {
    this.states = [this.state];
  }

  /** Durably installs a snapshot with its applied index, and clears the restoring marker. */
  install(image: Image): void {
    this.states = [image.state];
    this.imageMembership = image.membership;
    this.restoringMarker = false;
    this.isDamaged = false;
  }

  /** Cuts the power, and returns true if applied entries were lost. */
  crash(random: SimRandom): boolean {
    const kept = random.chance(0.4) ? this.states.length : random.integer(1, this.states.length);
    const rolledBack = kept < this.states.length;
    // What survived the crash is on the disk: a second crash cannot take it away.
    this.states = this.states.slice(kept - 1, kept);
    return rolledBack;
  }

  /** Simulates corruption of the engine's files, which loses durable state too. */
  damage(): void {
    this.states = [empty];
    this.isDamaged = true;
  }
}

function chained(hash: number, entry: Entry): number {
  let mixed = Math.imul(hash ^ entry.index, 0x01000193) ^ Math.imul(entry.term, 0x85ebca6b);
  mixed = Math.imul(mixed ^ entry.kind, 0x01000193);
  for (const byte of entry.data) mixed = Math.imul(mixed ^ byte, 0x01000193);
  return mixed >>> 0;
}
