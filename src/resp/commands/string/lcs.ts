/** LCS, which finds the longest common subsequence of two strings by dynamic programming. */
import type { Keyspace } from '../../../shard/values/keyspace.js';
import { integerIn, syntaxError, upper } from '../../protocol/arguments.js';
import { CommandError, firstTwoKeys, type SlotCommand } from '../../command.js';
import { array, bulk, integer, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder, none } from '../support/command-builder.js';

const define = createCommandBuilder('string');

/**
 * The largest table that LCS may fill. A table of this size takes 64 MiB, and blocks the event loop
 * for about 0.1 s.
 */
const pairsMax = 2 ** 24;

/** A run of bytes that both strings contain, with its offset in each string. */
interface Match {
  readonly inOne: number;
  readonly inTwo: number;
  readonly length: number;
}

/** Returns the runs that make up the longest common subsequence, from the last to the first. */
function matchesOf(one: Buffer, two: Buffer): readonly Match[] {
  const width = two.byteLength + 1;
  if ((one.byteLength + 1) * width > pairsMax)
    throw new CommandError(
      `ERR LCS compares strings with a product of lengths up to ${pairsMax}: use shorter ones`,
    );
  // Cell (i, j) holds the LCS length of the first i bytes of one string and the first j bytes of
  // the other.
  const lengths = new Uint32Array((one.byteLength + 1) * width);
  const lengthAt = (i: number, j: number): number => lengths[i * width + j] ?? 0;
  for (let i = 1; i <= one.byteLength; i++)
    for (let j = 1; j <= two.byteLength; j++)
      lengths[i * width + j] =
        one[i - 1] === two[j - 1]
          ? lengthAt(i - 1, j - 1) + 1
          : Math.max(lengthAt(i - 1, j), lengthAt(i, j - 1));
  const matches: Match[] = [];
  for (let [i, j] = [one.byteLength, two.byteLength]; i > 0 && j > 0;) {
    let length = 0;
    while (i > 0 && j > 0 && one[i - 1] === two[j - 1]) [i, j, length] = [i - 1, j - 1, length + 1];
    if (length > 0) matches.push({ inOne: i, inTwo: j, length });
    else if (lengthAt(i - 1, j) > lengthAt(i, j - 1)) i--;
    else j--;
  }
  return matches;
}

interface LcsOptions {
  readonly names: ReadonlySet<string>;
  readonly lengthMin: number;
}

function optionsIn(words: readonly Buffer[]): LcsOptions {
  const names = new Set<string>();
  let lengthMin = 0;
  for (let at = 0; at < words.length; at++) {
    const name = upper(words[at]);
    if (name === 'MINMATCHLEN' && at + 1 < words.length) lengthMin = integerIn(words[++at]);
    else if (['IDX', 'LEN', 'WITHMATCHLEN'].includes(name)) names.add(name);
    else throw new CommandError(syntaxError);
  }
  if (names.has('IDX') && names.has('LEN'))
    throw new CommandError('ERR If you want both the length and indexes, please just use IDX.');
  return { names, lengthMin };
}

function stringAt(key: Buffer, keys: Keyspace): Buffer {
  const value = keys.get(key) ?? none;
  if (Buffer.isBuffer(value)) return value;
  throw new CommandError('ERR The specified keys must contain string values');
}

function lcs([first = none, second = none, ...words]: readonly Buffer[], keys: Keyspace): Reply {
  const [one, two] = [stringAt(first, keys), stringAt(second, keys)];
  const { names, lengthMin } = optionsIn(words);
  const matches = matchesOf(one, two);
  const total = integer(matches.reduce((sum, { length }) => sum + length, 0));
  if (names.has('LEN')) return total;
  if (!names.has('IDX'))
    return bulk(
      Buffer.concat(
        matches.map(({ inOne, length }) => one.subarray(inOne, inOne + length)).reverse(),
      ),
    );
  const rangeFrom = (at: number, length: number): Reply =>
    array([integer(at), integer(at + length - 1)]);
  const shown = matches
    .filter(({ length }) => length >= lengthMin)
    .map(({ inOne, inTwo, length }) => {
      const ranges = [rangeFrom(inOne, length), rangeFrom(inTwo, length)];
      return array(names.has('WITHMATCHLEN') ? [...ranges, integer(length)] : ranges);
    });
  return {
    kind: 'map',
    entries: [
      [bulk('matches'), array(shown)],
      [bulk('len'), total],
    ],
  };
}

export const lcsCommand: SlotCommand = define.read('lcs', -3, lcs, { keys: firstTwoKeys });
