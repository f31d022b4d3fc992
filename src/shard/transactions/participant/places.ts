/**
 * Remembers the *places* of rounds that have stopped waiting for a slot, so that wound-wait stays fair
 * when a lock lasts longer than a round may wait.
 *
 * Invariant: no younger round of another lane takes a slot at which a lane has a place. For
 * example, a round is refused after 200 ms behind a lock. When the lock ends, the slot stays free until
 * that round's jobs are back. A place holds back neither reads nor single-slot writes.
 *
 * Places cannot deadlock: they hold back only younger rounds, and expire unless a new round renews them.
 */
import type { Clock } from '../../../runtime/clock.js';
import { TransientMap } from '../../../runtime/transient-map.js';
import type { Slot } from '../../../slots/slot.js';
import type { RoundId } from '../../apply/transactions/part.js';
import type { Claim } from '../calls.js';
import { compareClaims, compareRounds, toLaneKey } from './claims.js';

/**
 * After this time, the waiting jobs are told to run a new round. It renews their places on all shards,
 * with their current priority.
 */
const renewalMs = 500;
/** A place expires this long after its last renewal, because its jobs may have ended. */
export const placeMsMax = 1500;

interface Place {
  readonly claim: Claim;
  readonly renewedAtMs: number;
  /** True once a probe has told the waiting jobs to run again. */
  isCalled: boolean;
}

export class Places {
  private readonly clock: Clock;
  /** Each slot has at most one place for each lane. */
  private readonly bySlot = new TransientMap<Slot, Map<number, Place>>();

  constructor(clock: Clock) {
    this.clock = clock;
  }

  has(round: RoundId, slot: Slot): boolean {
    return this.find(round, slot) !== undefined;
  }

  /** Gives a refused round a place at each of the slots, unless its lane has one. */
  add(claim: Claim, slots: Iterable<Slot>): void {
    this.removeWhere((place) => this.isExpired(place));
    for (const slot of slots) if (!this.has(claim.round, slot)) this.set(claim, slot);
  }

  /** Passes a lane's places to its new round, except those for which older jobs are still waiting. */
  renew(claim: Claim, slots: readonly Slot[]): void {
    if (this.bySlot.size === 0) return;
    for (const slot of slots) {
      const place = this.find(claim.round, slot);
      if (place !== undefined && (place.isCalled || compareClaims(claim, place.claim) <= 0))
        this.set(claim, slot);
    }
  }

  /** Returns true if another lane has an older place at the slot. */
  isKeptFrom(claim: Claim, slot: Slot): boolean {
    const places = this.bySlot.get(slot);
    if (places === undefined) return false;
    for (const [lane, place] of places) {
      if (lane === toLaneKey(claim.round) || this.isExpired(place)) continue;
      if (compareClaims(place.claim, claim) < 0) return true;
    }
    return false;
  }

  /** Answers a probe: returns true if the lane's jobs should run again, to take the slot or to renew their place. */
  call(round: RoundId, slot: Slot, mayTake: (claim: Claim) => boolean): boolean {
    const place = this.find(round, slot);
    if (place === undefined) return true;
    const isDue = this.clock.monotonicMs() - place.renewedAtMs >= renewalMs;
    place.isCalled ||= isDue || mayTake(place.claim);
    return place.isCalled;
  }

  /**
   * Removes the places of a round that has had its turn. A grant is too early for that, because the
   * round may still be refused at another slot.
   */
  remove(round: RoundId): void {
    const isOwn = ({ claim }: Place): boolean =>
      toLaneKey(claim.round) === toLaneKey(round) && compareRounds(claim.round, round) === 0;
    this.removeWhere((place) => isOwn(place) || this.isExpired(place));
  }

  clear(): void {
    this.removeWhere(() => true);
  }

  private find(round: RoundId, slot: Slot): Place | undefined {
    const place = this.bySlot.get(slot)?.get(toLaneKey(round));
    return place === undefined || this.isExpired(place) ? undefined : place;
  }

  private set(claim: Claim, slot: Slot): void {
    const place = { claim, renewedAtMs: this.clock.monotonicMs(), isCalled: false };
    const places = this.bySlot.get(slot) ?? new Map<number, Place>();
    this.bySlot.set(slot, places.set(toLaneKey(claim.round), place));
  }

  private isExpired({ renewedAtMs }: Place): boolean {
    return this.clock.monotonicMs() - renewedAtMs >= placeMsMax;
  }

  private removeWhere(matches: (place: Place) => boolean): void {
    for (const [slot, places] of this.bySlot) {
      for (const [lane, place] of places) if (matches(place)) places.delete(lane);
      if (places.size === 0) this.bySlot.delete(slot);
    }
  }
}
