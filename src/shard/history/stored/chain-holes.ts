/**
 * Tracks which log indexes a chain covers. A chain is the stored watch history of one retention rule on
 * one replica, and a hole is a range of log entries whose events it lacks. A chain has every event after
 * its `base`, except in its holes. Watches can resume from its `floor`, which is the end of its newest
 * hole, or its base if it has none.
 *
 * For example, a replica has recorded up to entry 90, and installs a snapshot of entry 120. Its chain
 * gets the hole (90, 120] and the floor 120. Copies from another replica shrink the hole from its end,
 * and once it is gone, the floor falls back to the base.
 */
import type { LogIndex } from '../../../../raft/index.js';
import type { Chain, Hole } from './history-codec.js';

/** Every apply batch writes the list of holes, so a chain with more gives up its oldest. */
const holesMax = 16;

/** Notes that the chain has missed the log entries of a span, which follow all its records. */
export function addHole(chain: Chain, span: Omit<Hole, 'previousIndex'>): void {
  if (span.through === span.after) return;
  setHoles(chain, [...chain.holes, { ...span, previousIndex: chain.headIndex }]);
  chain.headIndex = span.through;
  raiseBase(chain, chain.holes.at(-holesMax - 1)?.through ?? 0);
}

/** Replaces the newest hole by what remains of it. */
export function shrinkHole(chain: Chain, rest: Hole): void {
  const older = chain.holes.slice(0, -1);
  setHoles(chain, rest.through > rest.after ? [...older, rest] : older);
}

/** Gives up the events up to a log index for good, together with the holes among them. */
export function raiseBase(chain: Chain, index: LogIndex): void {
  chain.base = Math.max(chain.base, index);
  setHoles(
    chain,
    chain.holes.filter(({ through }) => through > chain.base),
  );
}

/**
 * Finds the run of records without a hole that covers a log index, if there is one. The run has every
 * event after its `floor`, and its newest record ends at `headIndex`.
 */
export function findRun(
  { base, holes, headIndex }: Chain,
  index: LogIndex,
): Pick<Chain, 'floor' | 'headIndex'> | undefined {
  const floor = holes.findLast(({ after }) => after < index)?.through ?? base;
  if (index <= floor) return undefined;
  return {
    floor,
    headIndex: holes.find(({ after }) => after >= index)?.previousIndex ?? headIndex,
  };
}

function setHoles(chain: Chain, holes: readonly Hole[]): void {
  chain.holes = holes;
  chain.floor = holes.at(-1)?.through ?? chain.base;
}
