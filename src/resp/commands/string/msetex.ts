/** MSETEX, which sets several strings with one expiry time, as in `MSETEX 2 a 1 b 2 NX EX 60`. */
import { noBytes } from '../../../runtime/bytes.js';
import { noKeys, type SlotCommand, type SlotHandler } from '../../definition/command.js';
import { parseCountArg, parseLong, syntaxError, type Argv } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { integer } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { setKeepingExpiry } from '../support/strings.js';
import { parseExpiryOption, parseOptions, setWithExpiry } from './string.js';

const define = createCommandBuilder('string');

/** A client may repeat options, so this limit keeps a long list of them from blocking the event loop. */
const optionArgumentsMax = 100;

/** Finds the keys of MSETEX. An invalid key count is read as 1, so that the handler gets to report it. */
function findKeys(argv: Argv): readonly Buffer[] {
  const count = Math.max(1, Number(parseLong(argv[1]?.toString('latin1') ?? '') ?? 1));
  return argv.slice(2, 2 + 2 * count).filter((_, at) => at % 2 === 0);
}

const msetex: SlotHandler = async (args, keyspace) => {
  const pairsEnd = 1 + 2 * parseCountArg(args[0], 1, 'ERR invalid numkeys value');
  if (pairsEnd > args.length) throw new CommandError('ERR wrong number of key-value pairs');
  if (args.length - pairsEnd > optionArgumentsMax) throw new CommandError(syntaxError);
  const options = parseOptions(args.slice(pairsEnd), ['NX', 'XX', 'KEEPTTL']);
  const expiresAtMs = parseExpiryOption(options, 'msetex', keyspace);
  const { work } = keyspace;
  for (let at = 1; at < pairsEnd; at += 2) {
    if (work.charge()) await work.pause();
    const isAbsent = keyspace.get(args[at] ?? noBytes) === undefined;
    if (options.has(isAbsent ? 'XX' : 'NX')) return integer(0);
  }
  for (let at = 1; at < pairsEnd; at += 2) {
    if (work.charge()) await work.pause();
    const [key, value] = [args[at] ?? noBytes, args[at + 1] ?? noBytes];
    if (options.has('KEEPTTL')) setKeepingExpiry(keyspace, key, value, 'set');
    else setWithExpiry(keyspace, key, value, expiresAtMs);
  }
  return integer(1);
};

export const msetexCommand: SlotCommand = define.write('msetex', -4, msetex, {
  keys: noKeys,
  findKeys,
  ignoresValues: true,
  isBulk: true,
});
