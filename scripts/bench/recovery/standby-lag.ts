/**
 * Computes the lag of a standby, which is the age of its applied point. The lag is a sawtooth: it grows
 * by a second every second, and drops when the next point is applied. With a point every 10 s that takes
 * 2 s to arrive, it moves between 2 and 12 s.
 */
import { median } from '../median.js';

const sampleIntervalMs = 10;

/** Both times are in Unix milliseconds. */
export interface AppliedPoint {
  readonly takenMs: number;
  readonly appliedMs: number;
}

export interface Lag {
  /** The lag was below this for half of the time. */
  readonly medianSeconds: number;
  readonly maxSeconds: number;
}

/** Summarizes the lag between two times. The points are in order, and the first is applied by `startMs`. */
export function summarizeLag(points: readonly AppliedPoint[], startMs: number, endMs: number): Lag {
  const lagsMs: number[] = [];
  for (let nowMs = startMs; nowMs <= endMs; nowMs += sampleIntervalMs)
    lagsMs.push(nowMs - (points.findLast(({ appliedMs }) => appliedMs <= nowMs)?.takenMs ?? NaN));
  return {
    medianSeconds: median(lagsMs) / 1000,
    maxSeconds: lagsMs.reduce((max, lagMs) => Math.max(max, lagMs)) / 1000,
  };
}
