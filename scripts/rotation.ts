/**
 * Chooses which of several slow and similar checks a CI run includes. With `ROTATE=1`, which
 * `.ci/run` sets, the choice follows from `PROPERTY_SEED`. Without it, everything runs.
 */
import { createHash } from 'node:crypto';

type Environment = Readonly<Record<string, string | undefined>>;

/** `npm run verify` repeats the lines of a part's output that start with this text. */
export const rotationPrefix = 'rotation: ';

/** Returns `count` of the names, in their given order. Adding or removing a name changes at most one choice. */
export function chooseRotation<T extends string>(
  names: readonly T[],
  count: number,
  { ROTATE, PROPERTY_SEED = '' }: Environment,
): readonly T[] {
  if (ROTATE !== '1') return names;
  const rank = (name: string): Buffer =>
    createHash('sha256').update(`${PROPERTY_SEED} ${name}`).digest();
  const chosen = names.toSorted((one, other) => rank(one).compare(rank(other))).slice(0, count);
  return names.filter((name) => chosen.includes(name));
}

/** Chooses for this run, and prints the choice if it leaves something out. */
export function rotate<T extends string>(
  subject: string,
  names: readonly T[],
  count = 1,
): readonly T[] {
  const chosen = chooseRotation(names, count, process.env);
  if (chosen.length < names.length)
    console.log(`${rotationPrefix}${subject}, ${count} of ${names.length}: ${chosen.join(', ')}`);
  return chosen;
}

/** Returns true for one rotated run in `period`, and prints the subject if this run leaves it out. */
export function hasTurn(subject: string, period: number): boolean {
  const turns = Array.from({ length: period }, (_, turn) => `${subject} ${turn}`);
  const isIncluded = chooseRotation(turns, 1, process.env)[0] === turns[0];
  if (!isIncluded) console.log(`${rotationPrefix}without ${subject}`);
  return isIncluded;
}
