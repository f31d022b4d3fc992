/** Random sampling for the count argument of HRANDFIELD, SPOP, SRANDMEMBER and ZRANDMEMBER. */
import { MiB, toMapKey } from '../../../runtime/bytes.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { cheapStepUnits } from '../../../shard/values/work-meter.js';
import { ElementBudget, entryOverheadBytes } from '../../../shard/values/stored-elements.js';
import { CommandError } from '../../protocol/errors.js';

const sampleBytesMax = 16 * MiB;
/** The estimated memory overhead of one sampled element until the reply is sent. */
const elementOverheadBytes = 64;

/**
 * A collection of up to this many elements is read whole, instead of being sampled element by
 * element.
 */
const smallCollectionLength = 1000;

type Sampler = Pick<TransactionKeyspace, 'random' | 'work'>;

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
  sampler: Sampler,
): Promise<readonly T[]> {
  if (count >= 0 || source.size === 0) return sampleDistinct(source, count, sampler);
  // Sampling with replacement could repeat a few elements until memory runs out.
  if (-count * (source.byteLength / source.size + elementOverheadBytes) > sampleBytesMax)
    throw new CommandError(
      `ERR value is out of range: so many elements take more than ${sampleBytesMax} bytes, ask for fewer`,
    );
  const { random, work } = sampler;
  const all = shouldReadAll(source, -count, sampler) ? await source.listAll() : undefined;
  const chosen: T[] = [];
  for (let left = -count; left > 0; left--) {
    if (work.charge(cheapStepUnits)) await work.pause();
    const element = all
      ? all[Math.floor(random() * all.length)]
      : await source.pickElement(random());
    if (element !== undefined) chosen.push(element);
  }
  return chosen;
}

/** Samples up to `count` distinct elements. */
export async function sampleDistinct<T>(
  source: SampleSource<T>,
  count: number,
  sampler: Sampler,
): Promise<readonly T[]> {
  if (shouldReadAll(source, count, sampler))
    return selectionSample(await source.listAll(), count, sampler);
  const chosen = new Map<string, T>();
  // The number of tries is bounded, because some elements are much less likely to be picked than
  // others.
  for (let tries = 0; chosen.size < count && tries < 20 * count; tries++)
    for (const element of toArray(await source.pickElement(sampler.random())))
      chosen.set(toMapKey(source.getName(element)), element);
  return chosen.size === count
    ? [...chosen.values()]
    : selectionSample(await source.listAll(), count, sampler);
}

const toArray = <T>(element: T | undefined): readonly T[] =>
  element === undefined ? [] : [element];

/** One random pick takes about as long as reading this many elements in order. */
const elementsPerPick = 50;

function shouldReadAll<T>(
  { size, byteLength }: SampleSource<T>,
  count: number,
  { work }: Sampler,
): boolean {
  if (size <= smallCollectionLength || count > size / 4) return true;
  if (count <= smallCollectionLength || count * elementsPerPick < size) return false;
  // The overhead is doubled to leave room for the rest of the job.
  return work instanceof ElementBudget && work.hasRoom(byteLength + 2 * size * entryOverheadBytes);
}

/**
 * Selection sampling: picks each element with the probability (elements still wanted) / (elements
 * remaining).
 */
function selectionSample<T>(
  all: readonly T[],
  count: number,
  { random, work }: Sampler,
): Awaitable<readonly T[]> {
  let [wanted, remaining] = [count, all.length];
  const choose = (): boolean => {
    const isChosen = random() * remaining-- < wanted;
    if (isChosen) wanted--;
    return isChosen;
  };
  return work.filter(all, choose, cheapStepUnits);
}
