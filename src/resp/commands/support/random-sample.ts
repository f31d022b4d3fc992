/** Random sampling for the count argument of HRANDFIELD, SPOP, SRANDMEMBER and ZRANDMEMBER. */
import { MiB } from '../../../bytes.js';
import type { Awaitable } from '../../../shard/values/awaitable.js';
import { toMapKey } from '../../../shard/values/packed.js';
import { CommandError } from '../../command.js';

const sampleBytesMax = 16 * MiB;
/** The estimated memory overhead of one sampled element until the reply is sent. */
const elementOverheadBytes = 64;

/**
 * A collection of up to this many elements is read whole, instead of being sampled element by
 * element.
 */
const smallCollectionLength = 1000;

/** A collection from which elements can be sampled. */
export interface SampleSource<T> {
  readonly size: number;
  readonly byteLength: number;
  /** Picks the element that corresponds to a random number in the range [0, 1). */
  readonly pickElement: (randomValue: number) => Awaitable<T | undefined>;
  readonly listAll: () => Awaitable<readonly T[]>;
  /** Returns the bytes that identify an element, which are used to detect duplicates. */
  readonly getName: (element: T) => Buffer;
}

/**
 * Samples elements as Redis does. A positive count returns up to that many distinct elements. A
 * negative count samples with replacement, and returns exactly -count elements.
 */
export async function sampleElements<T>(
  source: SampleSource<T>,
  count: number,
  random: () => number,
): Promise<readonly T[]> {
  if (count >= 0 || source.size === 0) return sampleDistinct(source, count, random);
  // Sampling with replacement could repeat a few elements until memory runs out.
  if (-count * (source.byteLength / source.size + elementOverheadBytes) > sampleBytesMax)
    throw new CommandError(
      `ERR value is out of range: so many elements take more than ${sampleBytesMax} bytes, ask for fewer`,
    );
  const randomValues = Array.from({ length: -count }, random);
  if (shouldReadAll(source, -count)) {
    const all = await source.listAll();
    return randomValues.flatMap((randomValue) =>
      toArray(all[Math.floor(randomValue * all.length)]),
    );
  }
  const chosen: T[] = [];
  for (const randomValue of randomValues)
    chosen.push(...toArray(await source.pickElement(randomValue)));
  return chosen;
}

/** Samples up to `count` distinct elements. */
export async function sampleDistinct<T>(
  source: SampleSource<T>,
  count: number,
  random: () => number,
): Promise<readonly T[]> {
  if (shouldReadAll(source, count)) return selectionSample(await source.listAll(), count, random);
  const chosen = new Map<string, T>();
  // The number of tries is bounded, because some elements are much less likely to be picked than
  // others.
  for (let tries = 0; chosen.size < count && tries < 20 * count; tries++)
    for (const element of toArray(await source.pickElement(random())))
      chosen.set(toMapKey(source.getName(element)), element);
  return chosen.size === count
    ? [...chosen.values()]
    : selectionSample(await source.listAll(), count, random);
}

const toArray = <T>(element: T | undefined): readonly T[] =>
  element === undefined ? [] : [element];

const shouldReadAll = ({ size }: { readonly size: number }, count: number): boolean =>
  size <= smallCollectionLength || count > size / 4;

/**
 * Selection sampling: picks each element with the probability (elements still wanted) / (elements
 * remaining).
 */
function selectionSample<T>(all: readonly T[], count: number, random: () => number): readonly T[] {
  let wanted = count;
  return all.filter((_, index) => {
    const isChosen = random() * (all.length - index) < wanted;
    if (isChosen) wanted--;
    return isChosen;
  });
}
