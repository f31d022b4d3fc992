/** Random sampling for the count argument of HRANDFIELD, SPOP, SRANDMEMBER and ZRANDMEMBER. */
import { MiB } from '../../../bytes.js';
import type { Awaitable } from '../../../shard/values/awaitable.js';
import { nameOf } from '../../../shard/values/packed.js';
import { CommandError } from '../../command.js';

const chosenBytesMax = 16 * MiB;
/** The estimated memory overhead of one sampled element until the reply is sent. */
const elementBytes = 64;

/**
 * A collection of up to this many elements is read whole, instead of being sampled element by
 * element.
 */
const smallLength = 1000;

/** A collection from which elements can be sampled. */
export interface Choosable<T> {
  readonly size: number;
  readonly byteLength: number;
  /** Picks the element that corresponds to a random number in the range [0, 1). */
  readonly one: (chance: number) => Awaitable<T | undefined>;
  readonly all: () => Awaitable<readonly T[]>;
  /** Returns the bytes that identify an element, which are used to detect duplicates. */
  readonly nameOf: (element: T) => Buffer;
}

/**
 * Samples elements as Redis does. A positive count returns up to that many distinct elements. A
 * negative count samples with replacement, and returns exactly -count elements.
 */
export async function randomChoice<T>(
  from: Choosable<T>,
  count: number,
  random: () => number,
): Promise<readonly T[]> {
  if (count >= 0 || from.size === 0) return randomSome(from, count, random);
  // Sampling with replacement could repeat a few elements until memory runs out.
  if (-count * (from.byteLength / from.size + elementBytes) > chosenBytesMax)
    throw new CommandError(
      `ERR value is out of range: so many elements take more than ${chosenBytesMax} bytes, ask for fewer`,
    );
  const chances = Array.from({ length: -count }, random);
  if (isWorthReading(from, -count)) {
    const all = await from.all();
    return chances.flatMap((chance) => present(all[Math.floor(chance * all.length)]));
  }
  const chosen: T[] = [];
  for (const chance of chances) chosen.push(...present(await from.one(chance)));
  return chosen;
}

/** Samples up to `count` distinct elements. */
export async function randomSome<T>(
  from: Choosable<T>,
  count: number,
  random: () => number,
): Promise<readonly T[]> {
  if (isWorthReading(from, count)) return sifted(await from.all(), count, random);
  const chosen = new Map<string, T>();
  // The number of tries is bounded, because some elements are much less likely to be picked than
  // others.
  for (let tries = 0; chosen.size < count && tries < 20 * count; tries++)
    for (const element of present(await from.one(random())))
      chosen.set(nameOf(from.nameOf(element)), element);
  return chosen.size === count ? [...chosen.values()] : sifted(await from.all(), count, random);
}

const present = <T>(element: T | undefined): readonly T[] =>
  element === undefined ? [] : [element];

const isWorthReading = ({ size }: { readonly size: number }, count: number): boolean =>
  size <= smallLength || count > size / 4;

/**
 * Selection sampling: picks each element with the probability (elements still wanted) / (elements
 * remaining).
 */
function sifted<T>(all: readonly T[], count: number, random: () => number): readonly T[] {
  let wanted = count;
  return all.filter((_, at) => {
    const isChosen = random() * (all.length - at) < wanted;
    if (isChosen) wanted--;
    return isChosen;
  });
}
