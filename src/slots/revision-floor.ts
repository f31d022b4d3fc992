/**
 * Timestamp ordering of revisions across the histories of a cluster. A restore, a promotion and a forced
 * recovery each continue from an earlier state, and cannot know which revisions were issued after it. So they
 * continue at a *floor*: the Unix time in microseconds.
 *
 * Invariant: no change number is ahead of the clock, because no slot changes a million times a second. For
 * example, two restores of one backup that are a minute apart begin 60,000,000 apart.
 */
import { UsageError } from '../runtime/command-errors.js';

/** More changes than one slot can have lost in a forced recovery, or made since a backup. */
export const changeNumberGap = 1e9;
/** A clock before this time has never been set. */
const plausibleMsMin = Date.UTC(2025, 0, 1);
/** Floors reach 2^53 in the year 2255, and need room for the changes that follow. */
const plausibleMsMax = Date.UTC(2200, 0, 1);
/** Two clocks that differ by more than this contradict each other. */
export const clockToleranceMs = 60_000;

/** Returns the floor for a reading of the wall clock. Throws UsageError if no clock can be right with it. */
export function toRevisionFloor(wallMs: number): number {
  if (wallMs >= plausibleMsMin && wallMs < plausibleMsMax) return Math.floor(wallMs) * 1000;
  throw createClockError(wallMs, 'is implausible');
}

/** Throws UsageError if the clock is before a time that has already passed on another clock. */
export function requireClockAfter(wallMs: number, pastMs: number, event: string): void {
  if (wallMs < pastMs - clockToleranceMs)
    throw createClockError(wallMs, `is before ${event} at ${new Date(pastMs).toISOString()}`);
}

export function createClockError(wallMs: number, problem: string): UsageError {
  return new UsageError(
    `the time on this machine, ${new Date(wallMs).toISOString()}, ${problem}. Revisions and fencing tokens ` +
      'continue from that time: correct the clocks, and repeat this command',
  );
}

/**
 * Returns the change number at which a slot continues. It takes the gap only if an earlier clock was ahead,
 * because a number beyond the floor could be issued again by the next restore.
 */
export function raiseChangeNumber(change: number, floor: number): number {
  return change < floor ? floor : change + changeNumberGap;
}
