/** The calls between a round's coordinator and its participants, which are all shard leaders. */
import type { GroupId } from '../../../raft/index.js';
import type { Awaitable } from '../../runtime/awaitable.js';
import { KeyKind, type Pair } from '../../../storage/index.js';
import type { KnownPins } from '../../slots/covering-keys.js';
import type { Slot } from '../../slots/slot.js';
import type {
  Decision,
  Finish,
  Prepare,
  RoundId,
  SlotRead,
  Vote,
} from '../apply/transactions/part.js';
import type { Stage } from '../apply/transactions/stage.js';
import type { SlotPosition } from '../reads/slot-position.js';
import type { RankSearch } from '../values/ranks/rank-search.js';

// Re-exported for router/transactions/, which encodes these types but may not import raft/ or storage/.
export { groupId, type GroupId } from '../../../raft/index.js';
export { KeyKind } from '../../../storage/index.js';

/** A round's priority in wound-wait. The earlier arrival wins a slot, and then the lower shard id. */
export interface Claim {
  readonly round: RoundId;
  /**
   * The wall-clock time at which the round's oldest job arrived. It is kept across retries, and lowered
   * for a job that has waited long. Participants only compare it.
   */
  readonly arrivedAtMs: number;
}

export interface ReserveRequest {
  /** Undefined for a read-only job's first attempt, which only waits for the locks on its keys. */
  readonly claim: Claim | undefined;
  /** The keys whose slots to reserve, and whose values to read. Every call renews the claim's reservations. */
  readonly keys: readonly Uint8Array[];
  /** If true, each record is cut after its header and the first byte of its value. */
  readonly withoutValues?: boolean;
}

/** A slot as it was when a round reserved it. */
export interface ReservedSlot {
  readonly slot: Slot;
  readonly epoch: number;
  readonly change: number;
  /** The slot's position for WATCH (see slot-history.ts). */
  readonly historyPosition: string;
  /**
   * The position that a pin's hash slot had when the pin was created, which session tokens need.
   * Other slots have none.
   */
  readonly pinStart?: SlotPosition | undefined;
}

export interface ReservedKey {
  /** The slot in which the shard stores the key, which may be a pin that the caller does not know. */
  readonly slot: Slot;
  /** The encoded value record, even if it has expired. */
  readonly record: Uint8Array | undefined;
}

export type ReserveReply =
  | {
      readonly kind: 'granted';
      /** The shard's time (see time-scale.ts). `appliedMs` is the log time of its last applied entry. */
      readonly time: {
        readonly wallMs: number;
        readonly logMs: number;
        readonly appliedMs: number;
        /** False on a follower, whose time is that of its last applied entry. */
        readonly isLeader: boolean;
      };
      readonly slots: readonly ReservedSlot[];
      /** One for each key of the request. A reply with large values ends early. */
      readonly keys: readonly ReservedKey[];
      /** True if the shard's disks are too full for data to grow. */
      readonly isDiskFull: boolean;
    }
  /** The slots of these keys were not free in time. `lockedBy` is the coordinator that has locked one. */
  | {
      readonly kind: 'busy';
      readonly keyIndexes: readonly number[];
      readonly lockedBy: GroupId | undefined;
    }
  /** An older round has taken one of the claim's reservations. */
  | { readonly kind: 'wounded' }
  /**
   * The slots of these keys are *occupied*: a heavy round, a slow job, an exclusion or a series of other
   * rounds may hold them for a long time. The jobs that need them wait, and the others run in a new
   * round.
   */
  | { readonly kind: 'occupied'; readonly keyIndexes: readonly number[] };

export interface ProbeRequest {
  readonly key: Uint8Array;
  /** The round that found the slot occupied. Without one, the probe asks if it is locked or moving. */
  readonly round: RoundId | undefined;
}

export interface StageReply {
  readonly vote: RoundVote;
  /** After a valid step, the log time against which the shard checks the expiry of the round's keys. */
  readonly logTimeMs: number;
}

/** A range of a slot's records of one kind. The keys are those that `slotKey` takes. */
export interface RecordRange {
  readonly kind: KeyKind;
  readonly start: Uint8Array;
  /** The exclusive upper bound, or undefined for the last record of that kind. */
  readonly end: Uint8Array | undefined;
  readonly reverse: boolean;
  readonly lengthMax: number;
}

export type SlotQuery =
  | { readonly kind: 'record'; readonly recordKind: KeyKind; readonly key: Uint8Array }
  | { readonly kind: 'page'; readonly range: RecordRange }
  /** See `SlotHistory.hadValueSince`. */
  | {
      readonly kind: 'history';
      readonly key: Uint8Array;
      readonly position: string;
      readonly storedRevision: number;
    }
  | RankQuery;

/**
 * Asks a participant to continue a rank search in a score index with `size` entries. The answer may
 * be an unfinished search, which the caller sends again.
 */
export interface RankQuery {
  readonly kind: 'rank';
  readonly collectionId: Buffer;
  readonly size: number;
  readonly search: RankSearch;
}

export type SlotAnswer =
  | { readonly kind: 'record'; readonly record: Uint8Array | undefined }
  /** As in `EngineSnapshot.page`, only a page of more than 256 KiB may end early. */
  | { readonly kind: 'page'; readonly pairs: readonly Pair[] }
  | { readonly kind: 'history'; readonly hadValue: boolean }
  | { readonly kind: 'rank'; readonly search: RankSearch };

/** Returns false if a query concerns only a key of its job's read set, or that key's elements. */
export function needsWholeSlot(query: SlotQuery): boolean {
  if (query.kind === 'history' || query.kind === 'rank') return false;
  const kind = query.kind === 'page' ? query.range.kind : query.recordKind;
  return kind !== KeyKind.element && kind !== KeyKind.score;
}

export function measureAnswer(answer: SlotAnswer): number {
  if (answer.kind === 'record') return answer.record?.length ?? 0;
  if (answer.kind !== 'page') return 0;
  return answer.pairs.reduce((sum, { key, value }) => sum + key.length + value.length, 0);
}

export interface ReadRequest {
  readonly claim: Claim | undefined;
  /** Each query is answered only while its slot has this change number. */
  readonly queries: readonly {
    readonly slot: Slot;
    readonly change: number;
    readonly query: SlotQuery;
  }[];
}

/**
 * A participant's answer to a round. `wounded` means that the round has lost its reservation, which
 * is no fault of its jobs.
 */
export type RoundVote = Vote | 'wounded';

export type ReadReply =
  | { readonly kind: 'answered'; readonly answers: readonly SlotAnswer[] }
  | { readonly kind: 'changed' }
  | { readonly kind: 'wounded' };

export interface CheckRequest {
  /** The round whose reservations end with this call, if there is one. */
  readonly round: RoundId | undefined;
  /** A read without keys stands for a scan, and is invalid under any lock of its slot. */
  readonly reads: readonly SlotRead[];
}

export interface AwaitRequest {
  readonly key: Uint8Array;
  /** The revision that the caller has seen, or 0 if the key was absent. */
  readonly revision: number;
  readonly timeoutMs: number;
}

/**
 * The calls that a shard answers. Each rejects with KvError, for example KV_NOT_LEADER, or
 * KV_WRONG_SHARD if a key has moved. A rejected `prepare` or `finish` may still take effect.
 */
export interface TransactionCalls {
  /** Waits for up to 200 ms until the slots are free. Nothing is logged. */
  reserve(request: ReserveRequest): Promise<ReserveReply>;
  read(request: ReadRequest): Promise<ReadReply>;
  /** Resolves once the prepare is applied. It never waits for a slot. */
  prepare(request: Prepare): Promise<RoundVote>;
  /** Resolves once a step of a staged round is applied. */
  stage(request: Stage): Promise<StageReply>;
  /** Waits for up to 200 ms until a key's slot is free, and returns whether it is. */
  probe(request: ProbeRequest): Promise<boolean>;
  /** Ends the round's reservations too. Resolves once the round holds no lock here. */
  finish(request: Finish): Promise<void>;
  /** Asks a round's coordinator for its decision. */
  status(round: RoundId): Promise<Decision | 'pending'>;
  /** Waits for a new read index, and then checks that the reads are still valid. */
  check(request: CheckRequest): Promise<RoundVote>;
  /** Resolves when the key's revision, leader or owner changes, or when the timeout expires. */
  awaitChange(request: AwaitRequest): Promise<'changed' | 'timedOut'>;
}

/** A key as this node's replica has it. The slot is not reserved. */
export interface LocalKey {
  readonly slot: ReservedSlot;
  /** The encoded value record, even if it has expired. */
  readonly record: Uint8Array | undefined;
}

/**
 * Reads this node's replica of a shard. A result is undefined if only the leader can give it. A method
 * returns a promise only if it waits for the disk or yields.
 */
export interface ReplicaView {
  readKeys(keys: readonly Uint8Array[]): Awaitable<readonly (LocalKey | undefined)[]>;
  answer(queries: ReadRequest['queries']): Awaitable<readonly SlotAnswer[] | undefined>;
}

/** What a replica offers to its own node, in addition to the calls that other nodes can make. */
export interface LocalTransactionCalls extends TransactionCalls {
  /** Waits briefly for the replica to catch up with its leader, and returns undefined if it does not. */
  openView(): Promise<ReplicaView | undefined>;
}

/** How a shard reaches other shards and itself. */
export interface TransactionLink {
  /** Returns the slot and shard of a key as far as this node knows, or undefined before bootstrap. */
  locate(key: Uint8Array): { readonly slot: Slot; readonly shard: GroupId } | undefined;
  /** Returns the pins that this node knows. A shard may already have newer ones. */
  listPins(): KnownPins;
  /**
   * Returns the calls of a shard's leader. Each call is one attempt, ends within a bounded time, and
   * corrects what this node knows of leaders and owners. A removed shard answers `status` with
   * `aborted` and accepts `finish`.
   */
  leaderOf(shard: GroupId): TransactionCalls;
  /** Returns this node's replica of a shard, or else its leader. Any replica answers calls without a claim. */
  nearestOf(shard: GroupId): Pick<TransactionCalls, 'reserve' | 'read' | 'check'>;
  /** Opens a view of this node's replica of a shard. Returns undefined if there is none, or if it lags. */
  openView(shard: GroupId): Promise<ReplicaView | undefined>;
}
