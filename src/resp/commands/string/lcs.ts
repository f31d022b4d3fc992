/** LCS, which finds the longest common subsequence of two strings by dynamic programming. */
import { noBytes } from '../../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { tightLoopUnits, type WorkMeter } from '../../../shard/values/work-meter.js';
import { firstTwoKeys, type SlotCommand } from '../../definition/command.js';
import { parseIntegerArg, syntaxError, toUpperCase } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { array, bulk, integer, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { loadString } from '../support/strings.js';
import { isString } from '../../../shard/values/value.js';

const define = createCommandBuilder('string');

/** The largest table that LCS may fill. A table of this size takes 64 MiB. */
export const tableCellsMax = 2 ** 24;

/** A run of bytes that both strings contain, with its offset in each string. */
interface CommonRun {
  readonly firstOffset: number;
  readonly secondOffset: number;
  readonly length: number;
}

/** Returns the runs that make up the longest common subsequence, from the last to the first. */
async function findMatches(
  firstString: Buffer,
  secondString: Buffer,
  work: WorkMeter,
): Promise<readonly CommonRun[]> {
  const width = secondString.byteLength + 1;
  if ((firstString.byteLength + 1) * width > tableCellsMax)
    throw new CommandError(
      `ERR LCS compares strings with a product of lengths up to ${tableCellsMax}: use shorter ones`,
    );
  // Cell (i, j) holds the LCS length of the first i bytes of one string and the first j bytes of
  // the other.
  const lengths = new Uint32Array((firstString.byteLength + 1) * width);
  const lengthAt = (i: number, j: number): number => lengths[i * width + j] ?? 0;
  await work.forSlices(width, lengths.length, (from, to) => {
    for (let cell = from; cell < to; cell++) {
      const i = Math.floor(cell / width);
      const j = cell - i * width;
      if (j === 0) continue;
      lengths[cell] =
        firstString[i - 1] === secondString[j - 1]
          ? lengthAt(i - 1, j - 1) + 1
          : Math.max(lengthAt(i - 1, j), lengthAt(i, j - 1));
    }
  });
  const matches: CommonRun[] = [];
  for (let [i, j] = [firstString.byteLength, secondString.byteLength]; i > 0 && j > 0;) {
    if (work.charge(4 * tightLoopUnits)) await work.pause();
    let length = 0;
    while (i > 0 && j > 0 && firstString[i - 1] === secondString[j - 1])
      [i, j, length] = [i - 1, j - 1, length + 1];
    if (length > 0) matches.push({ firstOffset: i, secondOffset: j, length });
    else if (lengthAt(i - 1, j) > lengthAt(i, j - 1)) i--;
    else j--;
  }
  return matches;
}

interface LcsOptions {
  /** The flags that the client gave: IDX, LEN or WITHMATCHLEN. */
  readonly names: ReadonlySet<string>;
  /** The MINMATCHLEN option: shorter matches are left out of the IDX reply. */
  readonly lengthMin: number;
}

function parseLcsOptions(args: readonly Buffer[]): LcsOptions {
  const names = new Set<string>();
  let lengthMin = 0;
  for (let index = 0; index < args.length; index++) {
    const name = toUpperCase(args[index]);
    if (name === 'MINMATCHLEN' && index + 1 < args.length)
      lengthMin = parseIntegerArg(args[++index]);
    else if (['IDX', 'LEN', 'WITHMATCHLEN'].includes(name)) names.add(name);
    else throw new CommandError(syntaxError);
  }
  if (names.has('IDX') && names.has('LEN'))
    throw new CommandError('ERR If you want both the length and indexes, please just use IDX.');
  return { names, lengthMin };
}

async function getStringOrEmpty(key: Buffer, keyspace: TransactionKeyspace): Promise<Buffer> {
  const value = keyspace.get(key) ?? noBytes;
  if (isString(value)) return loadString(value);
  throw new CommandError('ERR The specified keys must contain string values');
}

async function lcs(
  [first = noBytes, second = noBytes, ...args]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const [firstString, secondString] = [
    await getStringOrEmpty(first, keyspace),
    await getStringOrEmpty(second, keyspace),
  ];
  const { names, lengthMin } = parseLcsOptions(args);
  const matches = await findMatches(firstString, secondString, keyspace.work);
  const total = integer(matches.reduce((sum, { length }) => sum + length, 0));
  if (names.has('LEN')) return total;
  if (!names.has('IDX'))
    return bulk(
      Buffer.concat(
        matches
          .map(({ firstOffset, length }) => firstString.subarray(firstOffset, firstOffset + length))
          .reverse(),
      ),
    );
  const rangeReply = (index: number, length: number): Reply =>
    array([integer(index), integer(index + length - 1)]);
  const matchReplies = matches
    .filter(({ length }) => length >= lengthMin)
    .map(({ firstOffset, secondOffset, length }) => {
      const ranges = [rangeReply(firstOffset, length), rangeReply(secondOffset, length)];
      return array(names.has('WITHMATCHLEN') ? [...ranges, integer(length)] : ranges);
    });
  return {
    kind: 'map',
    entries: [
      [bulk('matches'), array(matchReplies)],
      [bulk('len'), total],
    ],
  };
}

export const lcsCommand: SlotCommand = define.read('lcs', -3, lcs, { keys: firstTwoKeys });
