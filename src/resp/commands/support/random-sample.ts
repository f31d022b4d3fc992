/** The choice of HRANDFIELD, SPOP, SRANDMEMBER and ZRANDMEMBER where they name a count. */
import { MiB } from '../../../bytes.js';
import type { Awaitable } from '../../../shard/values/awaitable.js';
import { toMapKey } from '../../../shard/values/packed.js';
import { CommandError } from '../../command.js';

const chosenBytesMax = 16 * MiB;
/** What an element takes beside its bytes until the reply is sent. */
const elementBytes = 64;

/** Below this the whole collection is read at once. */
const smallLength = 1000;

/** A collection of which some elements are chosen. */
export interface Choosable<T> {
  readonly size: number;
  readonly byteLength: number;
  /** An element by chance, which is a number from 0 to below 1. */
  readonly one: (chance: number) => Awaitable<T | undefined>;
  readonly all: () => Awaitable<readonly T[]>;
  /** Tells elements apart. */
  readonly nameOf: (element: T) => Buffer;
}

/** So many different elements as Redis counts them: below 0 exactly so many, and one may come several times. */
export async function randomChoice<T>(
  from: Choosable<T>,
  count: number,
  random: () => number,
): Promise<readonly T[]> {
  if (count >= 0 || from.size === 0) return randomSome(from, count, random);
  // The same few elements could fill any memory.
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

/** Up to `count` different ones. */
export async function randomSome<T>(
  from: Choosable<T>,
  count: number,
  random: () => number,
): Promise<readonly T[]> {
  if (isWorthReading(from, count)) return sifted(await from.all(), count, random);
  const chosen = new Map<string, T>();
  // A few elements have a much smaller chance than others: they must not be waited for.
  for (let tries = 0; chosen.size < count && tries < 20 * count; tries++)
    for (const element of present(await from.one(random())))
      chosen.set(toMapKey(from.nameOf(element)), element);
  return chosen.size === count ? [...chosen.values()] : sifted(await from.all(), count, random);
}

const present = <T>(element: T | undefined): readonly T[] =>
  element === undefined ? [] : [element];

const isWorthReading = ({ size }: { readonly size: number }, count: number): boolean =>
  size <= smallLength || count > size / 4;

/** Each has the chance that is left: those still wanted among those still to come. */
function sifted<T>(all: readonly T[], count: number, random: () => number): readonly T[] {
  let wanted = count;
  return all.filter((_, at) => {
    const isChosen = random() * (all.length - at) < wanted;
    if (isChosen) wanted--;
    return isChosen;
  });
}
