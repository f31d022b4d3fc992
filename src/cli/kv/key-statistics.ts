/** Implements `quorate kv hot` and `quorate kv big`, which list the busiest and the largest keys. */
import { Command } from 'commander';
import { shellQuote } from '../../config/shell-quote.js';
import { findBigKeys, type BigKeyReport } from '../../overview/big-keys.js';
import { gatherHotKeys, type RankedKey } from '../../overview/hot-keys.js';
import { systemClock } from '../../runtime/clock.js';
import { findDatabase } from '../../slots/databases.js';
import { listedKeysMax } from '../../slots/largest-keys.js';
import { rpc } from '../../wire/rpc.js';
import { fetchTopology } from '../cluster/cluster-overview.js';
import {
  parseInteger,
  parseTimeoutMs,
  withClient,
  withClientFlags,
  type ClientFlags,
} from '../options.js';
import {
  encodeBytesField,
  ExitCode,
  formatBytes,
  formatCount,
  formatOneLine,
  printJson,
  printTable,
} from '../output.js';
import { paint } from '../terminal.js';

/** A table shows this many characters of a key. The JSON output has the whole key. */
const shownCharactersMax = 80;

interface ListFlags extends ClientFlags {
  readonly limit: string;
  readonly prefix?: string;
}

function createListCommand(name: string, description: string): Command {
  return withClientFlags(new Command(name).description(description)).option(
    '--limit <n>',
    `number of keys, up to ${listedKeysMax}`,
    '10',
  );
}

export function hotCommand(): Command {
  return createListCommand('hot', 'list the keys with the most reads and writes')
    .addHelpText(
      'after',
      `
The rates are estimated from a sample of each node's last full ten seconds. Only keys that you may
read are listed. The exit code is 3 if a node did not answer.`,
    )
    .action(async (flags: ListFlags, command: Command) => {
      const limit = parseInteger('--limit', flags.limit, 1, listedKeysMax);
      const { keys, warnings } = await withClient(flags, async (client) => {
        const topology = await fetchTopology(client);
        return gatherHotKeys(topology, (node) =>
          client.atNode({ topology, node }, rpc.hotKeys, {}),
        );
      });
      const shown = keys.slice(0, limit).map((key) => addConnectionFlags(key, command));
      if (flags.output === 'json') printJson({ keys: shown.map(formatHotKeyJson), warnings });
      else printHotKeys(shown);
      reportWarnings(warnings, flags);
    });
}

export function bigCommand(): Command {
  return createListCommand('big', 'list the largest keys, with their type and elements')
    .option('--prefix <prefix>', 'search only the keys with this prefix')
    .addHelpText(
      'after',
      `
The search starts with the largest slots, and ends when no other slot could hold a larger key. If all
keys have a similar size, it reads them all. Only keys that you may read are listed. The exit code
is 3 if some slots could not be searched for the time of --timeout.`,
    )
    .action(async (flags: ListFlags) => {
      const limit = parseInteger('--limit', flags.limit, 1, listedKeysMax);
      const report = await withClient(flags, (client) =>
        findBigKeys({
          clock: systemClock,
          fetchTopology: () => fetchTopology(client),
          fetchPage: (node, request, topology) =>
            client.atNode({ topology, node }, rpc.bigKeys, request),
          limit,
          prefixes: [Buffer.from(flags.prefix ?? '')],
          stallMsMax: parseTimeoutMs(flags),
          findStopReason: () => undefined,
        }),
      );
      const warnings = report.warning === '' ? [] : [report.warning];
      if (flags.output === 'json') printJson({ ...formatBigKeysJson(report), warnings });
      else printBigKeys(report);
      reportWarnings(warnings, flags);
    });
}

/** Makes the suggested command reach the same cluster. It omits the auth token, which is a secret. */
function addConnectionFlags(key: RankedKey, command: Command): RankedKey {
  if (!key.advice?.command) return key;
  const flags = Object.entries({ endpoints: '--endpoints', tls: '--tls', tlsName: '--tls-name' })
    .filter(([name]) => command.getOptionValueSource(name) === 'cli')
    .map(([name, flag]) => ` ${flag} ${shellQuote(String(command.getOptionValue(name)))}`);
  return { ...key, advice: { ...key.advice, command: key.advice.command + flags.join('') } };
}

function formatHotKeyJson({ key, shardId, ...figures }: RankedKey): object {
  return { ...formatKeyJson(key), shard: shardId, ...figures };
}

function formatBigKeysJson({ keys, keysRead }: BigKeyReport): object {
  return {
    keys: keys.map(({ key, shardId: shard, slot, type, elements, bytes }) => ({
      ...formatKeyJson(key),
      shard,
      slot,
      type,
      elements,
      bytes,
    })),
    keysRead,
  };
}

function formatKeyJson(key: Uint8Array): object {
  return { ...encodeBytesField('key', key), database: findDatabase(key) };
}

function printHotKeys(keys: readonly RankedKey[]): void {
  if (keys.length === 0) {
    console.log('no key stands out in the last full ten seconds');
    return;
  }
  printTable(
    ['key', 'reads/s', 'writes/s', 'shard', 'share of shard'],
    keys.map(({ key, readsPerSecond, writesPerSecond, shardId, share }) => [
      abbreviateKey(key),
      readsPerSecond.toFixed(1),
      writesPerSecond.toFixed(1),
      String(shardId),
      `${(100 * share).toFixed(1)} %`,
    ]),
  );
  for (const { key, shardId, advice } of keys) {
    if (advice === null) continue;
    console.log(`\n${abbreviateKey(key)} dominates shard ${shardId}. ${advice.remedy}`);
    if (advice.command !== '') console.log(`  ${advice.command}`);
  }
}

function printBigKeys({ keys }: BigKeyReport): void {
  if (keys.length === 0) {
    console.log('no keys found');
    return;
  }
  printTable(
    ['key', 'type', 'elements', 'bytes', 'slot', 'shard'],
    keys.map(({ key, type, elements, bytes, slot, shardId }) => [
      abbreviateKey(key),
      type,
      formatCount(elements),
      formatBytes(bytes),
      String(slot),
      String(shardId),
    ]),
  );
}

/** Formats a key on one line, so that its name cannot pass for a suggested command. */
function abbreviateKey(key: Uint8Array): string {
  const text = formatOneLine(key);
  return text.length > shownCharactersMax ? `${text.slice(0, shownCharactersMax)}...` : text;
}

function reportWarnings(warnings: readonly string[], { output }: ClientFlags): void {
  if (warnings.length > 0) process.exitCode = ExitCode.unhealthy;
  if (output === 'json') return;
  for (const warning of warnings) console.error(`${paint.yellow('warning')}: ${warning}`);
}
