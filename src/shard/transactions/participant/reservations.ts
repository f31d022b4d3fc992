/**
 * Reserves slots for rounds, with wound-wait to prevent deadlocks: an older round takes a slot from
 * a younger one that has not proposed yet, and a younger round waits.
 *
 * Reservations live in the leader's memory. Losing one costs a retry, because `apply` validates
 * every part (T1). A coordinator runs one round at a time, so only its latest round counts: the
 * first call of round 8 ends the reservation of round 7, and a late call of round 7 is refused.
 */
import type { GroupId } from '../../../../raft/index.js';
import type { KvError } from '../../../errors.js';
import { runAsMicrotask, type Cancel, type Clock } from '../../../observe/clock.js';
import type { Slot } from '../../../slots/slot.js';
import { TransientMap } from '../../../transient-map.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import type { RoundId } from '../../apply/transactions/part.js';
import { slotLockedError, writeError } from '../../base/shard-errors.js';
import { slotWaitMsMax, type SlotTurns } from '../../locks/slot-turns.js';
import type { Claim } from '../calls.js';

/** The longest wait for a slot that another round holds. */
export const reserveWaitMsMax = 200;
/** The longest wait for a slot's writes in flight, which may exceed `reserveWaitMsMax` on a slow disk. */
export const idleWaitMsMax = 1000;
/** A reservation ends after this time without a call of its round. */
export const reservationMsMax = 1000;
const expiryIntervalMs = 100;
/** Each waiting request slows every grant, so beyond this many, readers are answered without waiting. */
export const waitingRequestsMax = 256;
/** An older round's calls are refused for this long after a newer round's. All calls time out sooner. */
const lateCallMsMax = 10_000;

interface Reservation {
  readonly claim: Claim;
  readonly slots: Set<Slot>;
  /** The slots that the round may have read. It can lose the others without having to start again. */
  readonly granted: Set<Slot>;
  /** A `proposed` reservation lasts until the outcome of its prepare or commit is known. */
  state: 'open' | 'proposed' | 'ended';
  renewedAtMs: number;
}

export type Grant =
  | { readonly kind: 'granted' | 'wounded' }
  | { readonly kind: 'busy'; readonly slots: ReadonlySet<Slot> };

interface Request {
  /** Undefined for a reader, which only waits until the slots are unlocked. */
  readonly reservation: Reservation | undefined;
  /** The slots that the reservation had not been granted before. */
  readonly slots: readonly Slot[];
  readonly resolve: (grant: Grant) => void;
  cancelTimer?: Cancel;
}

/** Prevents rounds from reserving some slots; see `Reservations.exclude`. */
export interface Exclusion {
  /** Resolves once no round holds any of the slots. Rejects with KvError if that takes too long. */
  readonly whenFree: Promise<void>;
  end(): void;
}

interface ActiveExclusion {
  readonly covers: (slot: Slot) => boolean;
  /** Settles `whenFree`. Undefined afterwards. */
  settle: ((error?: KvError) => void) | undefined;
}

export interface ReservationsOptions {
  readonly machine: ShardMachine;
  readonly clock: Clock;
  readonly turns: SlotTurns;
  readonly isLeading: () => boolean;
}

export class Reservations {
  private readonly options: ReservationsOptions;
  private readonly latestByCoordinator = new Map<GroupId, Reservation>();
  private readonly holders = new TransientMap<Slot, Reservation>();
  /** The waiting requests, oldest round first. */
  private requests: readonly Request[] = [];
  private readonly exclusions = new Set<ActiveExclusion>();
  private isAdvanceScheduled = false;
  private cancelExpiryTimer: Cancel | undefined;

  constructor(options: ReservationsOptions) {
    this.options = options;
    const { machine, turns } = options;
    turns.onIdle = () => {
      // One log entry completes many writes, so a single `advance` handles them all.
      if (this.isAdvanceScheduled || this.requests.length === 0) return;
      this.isAdvanceScheduled = true;
      runAsMicrotask(() => {
        this.isAdvanceScheduled = false;
        this.advance();
      });
    };
    machine.onRoundEvent((event) => {
      if (event.kind !== 'finished') return;
      for (const { slot } of event.prepared.parts) turns.giveTurn(slot);
      this.advance();
    });
  }

  /** Adds slots to a round's reservation. Without a claim, it only waits until they are unlocked. */
  reserve(claim: Claim | undefined, slots: readonly Slot[]): Promise<Grant> {
    if (claim === undefined && this.requests.length >= waitingRequestsMax) {
      const locked = new Set(slots.filter((slot) => this.options.machine.locks.has(slot)));
      return Promise.resolve(
        locked.size > 0 ? { kind: 'busy', slots: locked } : { kind: 'granted' },
      );
    }
    const reservation = claim && this.renewOrCreate(claim);
    if (claim !== undefined && reservation?.state !== 'open')
      return Promise.resolve({ kind: 'wounded' });
    return new Promise((resolve) => {
      const added = slots.filter((slot) => reservation?.granted.has(slot) !== true);
      const request: Request = { reservation, slots: added, resolve };
      this.requests = [...this.requests, request].sort((a, b) =>
        compareClaims(a.reservation?.claim, b.reservation?.claim),
      );
      this.advance();
      if (this.requests.includes(request)) this.limitWait(request);
    });
  }

  /** Renews a round's reservation, and returns false if it has none. */
  renew(round: RoundId): boolean {
    const reservation = this.findOpen(round);
    if (reservation !== undefined) reservation.renewedAtMs = this.options.clock.monotonicMs();
    return reservation !== undefined;
  }

  /**
   * Keeps a round's slots while its prepare or commit is in the log, and returns the function that
   * ends the reservation. Returns undefined if the round does not hold all of `slots`.
   */
  holdForProposal(round: RoundId, slots: readonly Slot[]): (() => void) | undefined {
    const reservation = this.findOpen(round);
    if (reservation === undefined || !slots.every((slot) => reservation.granted.has(slot)))
      return undefined;
    reservation.state = 'proposed';
    return () => {
      this.end(reservation);
      this.advance();
    };
  }

  /** Ends a round's reservation unless it has proposed, and refuses the round's later calls. */
  release(round: RoundId): void {
    const reservation = this.renewOrCreate({ round, arrivedAtMs: 0 });
    if (reservation?.state === 'open') this.end(reservation);
    this.advance();
  }

  /**
   * Revokes all reservations of the covered slots, for a migration step or a backup. Rounds that
   * have proposed may finish, but no other round can reserve or prepare these slots until `end`.
   * Single-slot work continues.
   */
  exclude(covers: (slot: Slot) => boolean): Exclusion {
    const exclusion: ActiveExclusion = { covers, settle: undefined };
    let cancelTimer: Cancel | undefined;
    const whenFree = new Promise<void>((resolve, reject) => {
      exclusion.settle = (error) => {
        exclusion.settle = undefined;
        cancelTimer?.();
        if (error === undefined) resolve();
        else reject(error);
      };
    });
    this.exclusions.add(exclusion);
    for (const [slot, holder] of this.holders)
      if (holder.state === 'open' && covers(slot)) this.end(holder);
    // A follower proposes nothing, so its caller fails without waiting.
    if (!this.options.isLeading()) exclusion.settle?.();
    this.advance();
    if (exclusion.settle !== undefined)
      cancelTimer = this.options.clock.after(slotWaitMsMax, () => {
        const coordinator = this.findBlockingCoordinator(exclusion);
        exclusion.settle?.(coordinator === undefined ? undefined : slotLockedError(coordinator));
      });
    const end = (): void => {
      exclusion.settle?.();
      this.exclusions.delete(exclusion);
      this.advance();
    };
    return { whenFree, end };
  }

  onLeadershipLost(): void {
    const error = writeError({ kind: 'notApplied', reason: 'notLeader' });
    for (const { settle } of this.exclusions) settle?.(error);
    for (const request of this.requests) this.answer(request, { kind: 'wounded' });
    for (const holder of this.holders.values()) this.end(holder);
    this.latestByCoordinator.clear();
    this.cancelExpiryTimer?.();
    this.cancelExpiryTimer = undefined;
  }

  private findOpen(round: RoundId): Reservation | undefined {
    const latest = this.latestByCoordinator.get(round.shard);
    const isOpen = latest?.state === 'open' && compareRounds(round, latest.claim.round) === 0;
    return isOpen ? latest : undefined;
  }

  /** Returns the round's reservation, or undefined if its coordinator has begun a newer round. */
  private renewOrCreate(claim: Claim): Reservation | undefined {
    const renewedAtMs = this.options.clock.monotonicMs();
    const latest = this.latestByCoordinator.get(claim.round.shard);
    if (latest !== undefined) {
      const order = compareRounds(claim.round, latest.claim.round);
      if (order === 0) return Object.assign(latest, { renewedAtMs });
      if (order < 0 && renewedAtMs - latest.renewedAtMs < lateCallMsMax) return undefined;
      if (latest.state === 'open') this.end(latest);
    }
    const [slots, granted] = [new Set<Slot>(), new Set<Slot>()];
    const reservation: Reservation = { claim, slots, granted, state: 'open', renewedAtMs };
    this.latestByCoordinator.set(claim.round.shard, reservation);
    return reservation;
  }

  /** Gives each waiting request the slots that it can get now, and answers the complete ones. */
  private advance(): void {
    for (const request of this.requests) {
      const { reservation, slots } = request;
      if (reservation?.state === 'open') for (const slot of slots) this.tryTake(reservation, slot);
      if (!slots.every((slot) => this.isReady(reservation, slot))) continue;
      for (const slot of slots) reservation?.granted.add(slot);
      this.answer(request, { kind: 'granted' });
    }
    for (const exclusion of this.exclusions)
      if (exclusion.settle !== undefined && this.findBlockingCoordinator(exclusion) === undefined)
        exclusion.settle();
  }

  private tryTake(reservation: Reservation, slot: Slot): void {
    const { machine, turns } = this.options;
    const holder = this.holders.get(slot);
    if (holder === reservation || machine.locks.has(slot)) return;
    for (const { covers } of this.exclusions) if (covers(slot)) return;
    if (holder !== undefined) {
      if (holder.state === 'proposed' || compareClaims(holder.claim, reservation.claim) < 0) return;
      if (holder.granted.has(slot)) this.end(holder);
      else this.free(holder, slot);
    }
    this.holders.set(slot, reservation);
    reservation.slots.add(slot);
    turns.reserve(slot, reservation.claim.round.shard);
    this.scheduleExpiry();
  }

  private isReady(reservation: Reservation | undefined, slot: Slot): boolean {
    const { machine, turns } = this.options;
    if (reservation === undefined) return !machine.locks.has(slot);
    return reservation.slots.has(slot) && turns.isIdle(slot);
  }

  private limitWait(request: Request): void {
    const { clock } = this.options;
    const { reservation, slots } = request;
    const giveUp = (): void => {
      const busy = new Set(slots.filter((slot) => !this.isReady(reservation, slot)));
      this.answer(request, { kind: 'busy', slots: busy });
      if (reservation?.state !== 'open') return;
      for (const slot of slots)
        if (reservation.slots.has(slot) && !reservation.granted.has(slot))
          this.free(reservation, slot);
      this.advance();
    };
    request.cancelTimer = clock.after(reserveWaitMsMax, () => {
      if (!slots.every((slot) => reservation?.slots.has(slot) === true)) giveUp();
      else request.cancelTimer = clock.after(idleWaitMsMax - reserveWaitMsMax, giveUp);
    });
  }

  private answer(request: Request, grant: Grant): void {
    request.cancelTimer?.();
    this.requests = this.requests.filter((each) => each !== request);
    if (request.reservation !== undefined) this.renew(request.reservation.claim.round);
    request.resolve(grant);
  }

  /** Ends a reservation. The caller then calls `advance`, so that other rounds get the slots. */
  private end(reservation: Reservation): void {
    reservation.state = 'ended';
    for (const request of this.requests)
      if (request.reservation === reservation) this.answer(request, { kind: 'wounded' });
    for (const slot of reservation.slots) this.free(reservation, slot);
  }

  private free(reservation: Reservation, slot: Slot): void {
    reservation.slots.delete(slot);
    reservation.granted.delete(slot);
    this.holders.delete(slot);
    this.options.turns.release(slot);
  }

  private findBlockingCoordinator({ covers }: ActiveExclusion): GroupId | undefined {
    for (const { round, parts } of this.options.machine.locks.rounds())
      if (parts.some(({ slot }) => covers(slot))) return round.shard;
    for (const [slot, { claim }] of this.holders) if (covers(slot)) return claim.round.shard;
    return undefined;
  }

  /** One timer serves all reservations, and runs only while there are any. */
  private scheduleExpiry(): void {
    const { clock } = this.options;
    this.cancelExpiryTimer ??= clock.after(expiryIntervalMs, () => {
      this.cancelExpiryTimer = undefined;
      const limitMs = clock.monotonicMs() - reservationMsMax;
      const waiting = new Set(this.requests.map(({ reservation }) => reservation));
      for (const each of this.latestByCoordinator.values())
        if (each.state === 'open' && each.renewedAtMs <= limitMs && !waiting.has(each))
          this.end(each);
      this.advance();
      if (this.holders.size > 0) this.scheduleExpiry();
    });
  }
}

/** Orders claims by priority, with the older one first. Readers have no claim and come before all. */
function compareClaims(a: Claim | undefined, b: Claim | undefined): number {
  if (a === undefined || b === undefined) return Number(b === undefined) - Number(a === undefined);
  return a.arrivedAtMs - b.arrivedAtMs || a.round.shard - b.round.shard;
}

/** Orders two rounds of one coordinator by their start. */
function compareRounds(a: RoundId, b: RoundId): number {
  return a.generation - b.generation || a.term - b.term || a.counter - b.counter;
}
