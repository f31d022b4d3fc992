/**
 * The log commands of a *staged round*, which commits a job that is too large for one log entry.
 * Each of its shards logs a lock, then the round's writes in *pieces*, and after the decision one
 * entry that applies each piece. Other work of the shard runs between these entries.
 */
import type { Slot } from '../../../slots/slot.js';
import type { Commit, Finish, Part, RoundId } from './part.js';

/** A slot as the round has read it. The lock is valid only if the slot still has this state. */
export interface SlotVersion {
  readonly slot: Slot;
  readonly change: number;
  /**
   * The slot's latest pin. It is compared too, because a new pin takes keys out of the slot without
   * raising its change number.
   */
  readonly lastPin: number;
}

/** A portion of a round's writes that is small enough for one log entry. */
export interface Piece {
  /** Each part has its slot's change number from before the round, and no read set. */
  readonly parts: readonly Part[];
  /**
   * The ids of collections whose key this piece removes, but whose elements must stay because the round
   * gives them another key, as RENAME does.
   */
  readonly keptCollections: readonly Uint8Array[];
  /** These are stored before the parts. */
  readonly newElements?: NewElements;
}

/** Elements of collections that the round creates; see new-elements.ts. */
export interface NewElements {
  readonly slot: Slot;
  readonly packed: Uint8Array;
}

export interface LockStep {
  readonly kind: 'lock';
  readonly slots: readonly SlotVersion[];
  /** The hashes of the keys whose reads must wait; see footprint.ts. */
  readonly footprint: readonly number[];
}

export type StageStep =
  | LockStep
  /** Advances the time against which the round checks expiry, at most to the shard's log time. */
  | { readonly kind: 'time'; readonly logTimeMs: number }
  | { readonly kind: 'piece'; readonly piece: Piece; readonly isLast: boolean };

/**
 * One step of a round on one shard. Steps are numbered from 0, which is the lock, and are accepted only
 * in order.
 */
export interface Stage {
  readonly round: RoundId;
  readonly number: number;
  readonly step: StageStep;
}

/** The commit point of a staged round. The participants include the coordinator's own shard. */
export type Decide = Pick<Commit, 'round' | 'participants'>;

export type StagedCommand =
  | { readonly kind: 'stage'; readonly stage: Stage; readonly encoded: Uint8Array }
  | { readonly kind: 'decide'; readonly decide: Decide }
  /**
   * Applies the round's next piece, or discards all pieces if it has aborted. `piece` is not in the log
   * entry, but is loaded from the engine first.
   */
  | { readonly kind: 'finishPiece'; readonly finish: Finish; piece?: Piece | undefined };

/** How far a staged round has come on one shard. */
export interface StageProgress {
  readonly nextNumber: number;
  readonly storedPieces: number;
  readonly appliedPieces: number;
  /** True once the last piece is stored, which is the shard's vote to commit. */
  readonly isComplete: boolean;
}
