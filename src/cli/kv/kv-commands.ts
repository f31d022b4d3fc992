/** Defines the basic key-value commands. `get`, `put` and `del` exist both at the top level and under `quorate kv`. */
import { Command } from 'commander';
import type { KeyValueMessage } from '../../../proto/messages.js';
import type { QuorateClient, SessionToken } from '../../client/index.js';
import {
  ExitCode,
  formatKeyValueJson,
  printJson,
  printTable,
  formatOneLine,
  formatTextOrBase64,
  UsageError,
} from '../output.js';
import { parseLeaseId } from '../coordination/lease-flags.js';
import { readInputFile } from './read-input.js';
import { deletePrefix } from './delete-prefix.js';
import { parseTtlFlagMs } from '../duration.js';
import {
  parseInteger,
  parseReadLevel,
  parseMaxStalenessMs,
  parseSessionToken,
  withClient,
  withClientFlags,
  type ClientFlags,
} from '../options.js';

const toUtf8Bytes = (text: string): Uint8Array => Buffer.from(text, 'utf8');
const intMax = Number.MAX_SAFE_INTEGER;

interface SessionTokenFlags extends ClientFlags {
  readonly sessionToken?: string;
  /** An alias of `sessionToken`. */
  readonly token?: string;
}

/** The per-request client options that carry the session token, if the user gave one. */
interface SessionOptions {
  readonly token?: SessionToken;
}

interface PutFlags extends SessionTokenFlags {
  readonly ttl?: string;
  readonly ifAbsent?: boolean;
  readonly ifRevision?: string;
  /** If true, the key's previous value is printed. */
  readonly previous?: boolean;
  readonly file?: string;
  readonly lease?: string;
}

interface BoundFlags {
  readonly prefix?: string;
  readonly start?: string;
  readonly end?: string;
}

interface DeleteFlags extends SessionTokenFlags, BoundFlags {
  readonly leases?: boolean;
  readonly ifRevision?: string;
  /** If true, the deleted value is printed. */
  readonly previous?: boolean;
}

interface ReadFlags extends SessionTokenFlags {
  /** The read consistency level, such as 'linearizable' or 'stale'. */
  readonly level?: string;
  readonly maxStaleness?: string;
}

interface GetFlags extends ReadFlags {
  /** If true, only the value's bytes are printed, without a newline. */
  readonly raw?: boolean;
}

interface ScanFlags extends ReadFlags {
  readonly prefix: string;
  readonly slot?: string;
  readonly limit?: string;
  readonly keysOnly?: boolean;
  readonly sorted?: boolean;
  readonly reverse?: boolean;
  readonly start?: string;
  readonly end?: string;
}

function addReadFlags(command: Command): Command {
  return withSessionTokenFlag(command)
    .option(
      '--level <level>',
      'read level: linearizable, lease, at-least or stale (default: at-least with a session token, else linearizable)',
    )
    .option(
      '--max-staleness <duration>',
      'maximum age of the data (bare number: milliseconds; default: 5s with stale, none with at-least)',
    );
}

function withSessionTokenFlag(command: Command): Command {
  return withClientFlags(command)
    .option(
      '--session-token <text>',
      "session token from an earlier reply, or 'new'; the next token is printed",
    )
    .option('--token <text>', 'alias of --session-token');
}

function parseReadFlags({ level, maxStaleness }: ReadFlags): {
  level?: number;
  maxStalenessMs: number;
} {
  const maxStalenessMs = parseMaxStalenessMs(maxStaleness);
  return level === undefined
    ? { maxStalenessMs }
    : { level: parseReadLevel(level), maxStalenessMs };
}

function parseSessionFlags(flags: SessionTokenFlags): SessionOptions {
  if (flags.sessionToken !== undefined && flags.token !== undefined)
    throw new UsageError('--token is an alias of --session-token: use only one');
  const token = parseSessionToken(flags.sessionToken ?? flags.token);
  return token === undefined ? {} : { token };
}

function formatTokenJson({ token }: SessionOptions): Record<string, string> {
  return token === undefined ? {} : { token: token.toString() };
}

/**
 * Prints the session token to standard error, so that scripts find only the value on standard
 * output.
 */
function printSessionToken({ token }: SessionOptions): void {
  if (token !== undefined) console.error(`token: ${token.toString()}`);
}

export function getCommand(): Command {
  return addReadFlags(new Command('get').arguments('<key>').description('print the value of a key'))
    .option('--raw', 'print only the bytes of the value, without a newline')
    .action((key: string, flags: GetFlags) =>
      withClient(flags, async (client) => {
        if (flags.raw === true && flags.output === 'json')
          throw new UsageError('--raw and -o json exclude each other: use one');
        const session = parseSessionFlags(flags);
        const { kv: found } = await client.get(
          { key: toUtf8Bytes(key), ...parseReadFlags(flags) },
          session,
        );
        if (flags.output === 'json') {
          printJson({
            ...(found ? formatKeyValueJson(found) : { key, found: false }),
            ...formatTokenJson(session),
          });
        } else {
          if (found && flags.raw === true) process.stdout.write(found.value);
          else if (found) console.log(formatTextOrBase64(found.value));
          else console.error(`no such key: ${key}`);
          printSessionToken(session);
        }
        if (!found) process.exitCode = ExitCode.error;
      }),
    );
}

export function putCommand(): Command {
  return withSessionTokenFlag(
    new Command('put').arguments('<key> [value]').description('write a key'),
  )
    .option('--ttl <duration>', 'time to live, e.g. 60s or 5m (0: no expiry)')
    .option('--lease <id>', 'delete the key when this lease ends (see `quorate lease`)')
    .option('--if-absent', 'only if the key does not exist')
    .option('--if-revision <n>', 'only if the key has this revision')
    .option('--previous', 'print the previous value')
    .option('--file <path>', 'read the value from a file, or from standard input (-)')
    .action((key: string, value: string | undefined, flags: PutFlags) =>
      withClient(flags, async (client) => {
        if ((value === undefined) === (flags.file === undefined)) {
          throw new UsageError('give a value or --file, and not both');
        }
        const session = parseSessionFlags(flags);
        const put = {
          key: toUtf8Bytes(key),
          value: flags.file === undefined ? toUtf8Bytes(value ?? '') : readInputFile(flags.file),
          ttlMs: parseTtlMs(flags),
          lease: flags.lease === undefined ? null : parseLeaseId(flags.lease),
          ifAbsent: flags.ifAbsent ?? false,
          ifRevision: parseOptionalRevision(flags.ifRevision),
          returnPrevious: flags.previous ?? false,
        };
        printWriteResult(await client.put(put, session), flags.output, session);
      }),
    );
}

function parseTtlMs({ ttl = '0' }: PutFlags): number {
  return parseTtlFlagMs(ttl, { min: 0, max: intMax });
}

function parseOptionalRevision(text: string | undefined): number | null {
  return text === undefined ? null : parseInteger('--if-revision', text, 0, intMax);
}

interface WriteResult {
  /** False if the write's condition, such as --if-revision, was not met. */
  readonly applied: boolean;
  readonly revision: number;
  readonly previous?: KeyValueMessage | null | undefined;
}

function printWriteResult(
  { applied, revision, previous }: WriteResult,
  outputFormat: string,
  session: SessionOptions,
): void {
  if (outputFormat === 'json') {
    const before = previous ? { previous: formatKeyValueJson(previous) } : {};
    printJson({ applied, revision, ...before, ...formatTokenJson(session) });
  } else if (applied) {
    console.log(`ok, revision ${revision}`);
    if (previous)
      console.log(
        `previous: ${formatTextOrBase64(previous.value)} (revision ${previous.revision})`,
      );
  } else {
    console.error(
      `not applied: the key has revision ${revision}${revision === 0 ? ' (no such key)' : ''}`,
    );
  }
  if (outputFormat === 'table') printSessionToken(session);
  if (!applied) process.exitCode = ExitCode.error;
}

export function deleteCommand(): Command {
  return withSessionTokenFlag(new Command('del').argument('[key]'))
    .description('delete a key, or all keys of a prefix or range')
    .option(
      '--prefix <text>',
      'delete all keys with this non-empty prefix; atomic only within one {tag}; needs read permission too',
    )
    .option('--start <key>', 'only this key and greater ones; needs --prefix or --end')
    .option('--end <key>', 'only keys less than this one; needs --prefix or --start')
    .option(
      '--leases',
      "with only --prefix: also end its locks and leases, and delete those leases' keys anywhere",
    )
    .option('--if-revision <n>', 'only if the key has this revision')
    .option('--previous', 'print the previous value')
    .action((key: string | undefined, flags: DeleteFlags) => {
      if (flags.leases === true && (key ?? flags.start ?? flags.end) !== undefined)
        throw new UsageError('--leases needs --prefix, without a key, --start or --end');
      const isRange = (flags.prefix ?? flags.start ?? flags.end) !== undefined;
      if (key !== undefined && !isRange) return runDeleteKey(key, flags);
      if (key === undefined && isRange) return runDeleteRange(flags);
      throw new UsageError(
        'give a key or --prefix, and not both; --start and --end also exclude a key',
      );
    });
}

function runDeleteKey(key: string, flags: DeleteFlags): Promise<void> {
  return withClient(flags, async (client) => {
    const session = parseSessionFlags(flags);
    const request = {
      key: toUtf8Bytes(key),
      ifRevision: parseOptionalRevision(flags.ifRevision),
      returnPrevious: flags.previous ?? false,
    };
    const reply = await client.delete(request, session);
    if (flags.output === 'table' && reply.applied && !reply.existed) {
      console.log('ok, the key did not exist');
      printSessionToken(session);
    } else printWriteResult(reply, flags.output, session);
  });
}

function parseDeletionBounds(flags: BoundFlags): BoundFlags {
  const { prefix, start, end } = flags;
  // An empty bound is probably a mistake, such as an unset shell variable.
  for (const name of ['prefix', 'start', 'end'] as const)
    if (flags[name] === '')
      throw new UsageError(`--${name} must not be empty: it would not limit the deletion`);
  if (!prefix && !(start && end)) throw new UsageError('give --prefix, or both --start and --end');
  return { ...(prefix && { prefix }), ...(start && { start }), ...(end && { end }) };
}

async function runDeleteRange(flags: DeleteFlags): Promise<void> {
  const bounds = parseDeletionBounds(flags);
  if (flags.ifRevision !== undefined || flags.previous === true)
    throw new UsageError('--if-revision and --previous apply to a single key, not to --prefix');
  const session = parseSessionFlags(flags);
  let deleted = 0;
  const onProgress = (count: number): void => {
    deleted = count;
  };
  try {
    await withClient(flags, async (client) => {
      const { prefix, start, end } = bounds;
      const options = { ...session, onProgress, withLeases: flags.leases ?? false };
      const isPrefix = prefix !== undefined && (start ?? end) === undefined;
      const skipped = isPrefix
        ? await deletePrefix(client, toUtf8Bytes(prefix), options)
        : (await client.deleteRange({ ...bounds, onProgress }, session)).skipped;
      const remedy = isPrefix ? '; add --leases to end them too' : '';
      if (skipped > 0) console.error(`leases and keys of locks left in place: ${skipped}${remedy}`);
    });
  } catch (error) {
    if (deleted > 0)
      console.error(
        `${deleted} keys were deleted before this error; repeat the command to continue`,
      );
    throw error;
  }
  if (flags.output === 'json') printJson({ deleted, ...formatTokenJson(session) });
  else {
    console.log(`ok, ${deleted} ${deleted === 1 ? 'key' : 'keys'} deleted`);
    printSessionToken(session);
  }
}

export function countCommand(): Command {
  return withClientFlags(new Command('count'))
    .description('count keys, except leases and the keys of locks')
    .option('--prefix <text>', 'only keys with this prefix')
    .option('--start <key>', 'only this key and greater ones')
    .option('--end <key>', 'only keys less than this one')
    .action((flags: ClientFlags & BoundFlags) =>
      withClient(flags, async (client) => {
        const { prefix, start, end } = flags;
        // No key is less than the empty key, but the RPC would treat an empty end as unbounded.
        const count = end === '' ? 0 : await client.countRange({ prefix, start, end });
        if (flags.output === 'json') printJson({ count });
        else console.log(String(count));
      }),
    );
}

export function incrementCommand(): Command {
  return withSessionTokenFlag(
    new Command('incr')
      .arguments('<key> [delta]')
      .description('add delta (default 1) to a counter'),
  )
    .option('--ttl <duration>', 'time to live of a new counter, e.g. 60s (0: no expiry)')
    .action((key: string, delta: string | undefined, flags: PutFlags) =>
      withClient(flags, async (client) => {
        const session = parseSessionFlags(flags);
        const increment = {
          key: toUtf8Bytes(key),
          delta: parseInteger('delta', delta ?? '1', -intMax, intMax),
          ttlMs: parseTtlMs(flags),
        };
        const { value, revision } = await client.increment(increment, session);
        if (flags.output === 'json') {
          printJson({ value, revision, ...formatTokenJson(session) });
          return;
        }
        console.log(String(value));
        printSessionToken(session);
      }),
    );
}

export function casCommand(): Command {
  return withClientFlags(
    new Command('cas')
      .arguments('<key> <expected> <value>')
      .description('write a key only if it holds the expected value'),
  ).action((key: string, expected: string, value: string, flags: ClientFlags) =>
    withClient(flags, async (client) => {
      const reply = await client.txn({
        compare: [{ key: toUtf8Bytes(key), value: toUtf8Bytes(expected) }],
        then: [{ put: { key: toUtf8Bytes(key), value: toUtf8Bytes(value) } }],
        else: [{ get: { key: toUtf8Bytes(key) } }],
      });
      const found = reply.results?.[0]?.get?.kv;
      if (flags.output === 'json') {
        printJson({
          applied: reply.succeeded,
          revision: reply.revision,
          ...(found ? { found: formatKeyValueJson(found) } : {}),
        });
      } else if (reply.succeeded) console.log(`ok, revision ${reply.revision}`);
      else
        console.error(
          `not applied: the key ${found ? `holds ${formatTextOrBase64(found.value)}` : 'does not exist'}`,
        );
      if (!reply.succeeded) process.exitCode = ExitCode.error;
    }),
  );
}

const tableRowsDefault = 100;

export function scanCommand(): Command {
  return addReadFlags(
    new Command('scan').description('print keys slot by slot, or in key order with --sorted'),
  )
    .option('--prefix <text>', 'only keys with this prefix', '')
    .option('--slot <n>', 'only this slot')
    .option(
      '--limit <n>',
      `maximum number of keys (default: ${tableRowsDefault} in a table, all as JSON)`,
    )
    .option('--keys-only', 'print no values')
    .option('--sorted', 'in key order; always linearizable')
    .option('--reverse', 'in descending key order; implies --sorted')
    .option('--start <key>', 'only this key and greater ones; implies --sorted')
    .option('--end <key>', 'only keys less than this one; implies --sorted')
    .action((flags: ScanFlags) =>
      withClient(flags, async (client) => {
        const rows: KeyValueMessage[] = [];
        let found = 0;
        // A program that reads the JSON would take the first rows for all keys.
        const byDefault = flags.output === 'json' ? Infinity : tableRowsDefault;
        const limit =
          flags.limit === undefined
            ? byDefault
            : parseInteger('--limit', flags.limit, 1, intMax - 1);
        const session = parseSessionFlags(flags);
        // One extra key is requested to find out whether more keys exist.
        const requested = limit === Infinity ? 0 : limit + 1;
        for await (const page of readScanPages(client, flags, requested, session)) {
          const shown = (page.kvs ?? []).slice(0, limit - found);
          found += page.kvs?.length ?? 0;
          if (flags.output === 'json')
            for (const kv of shown) printJson(formatKeyValueJson(kv, flags.keysOnly));
          else rows.push(...shown);
        }
        if (flags.output === 'table') printKeyValueTable(rows, flags.keysOnly ?? false);
        if (found > limit) console.error(`more keys exist: raise --limit (${limit})`);
        printSessionToken(session);
      }),
    );
}

function readScanPages(
  client: QuorateClient,
  flags: ScanFlags,
  limit: number,
  session: SessionOptions,
): AsyncIterable<{ readonly kvs?: readonly KeyValueMessage[] }> {
  const { sorted = false, reverse = false, start, end, slot, level = 'linearizable' } = flags;
  const request = { prefix: toUtf8Bytes(flags.prefix), limit, keysOnly: flags.keysOnly ?? false };
  if (!sorted && !reverse && start === undefined && end === undefined) {
    const only = slot === undefined ? null : parseInteger('--slot', slot, 0, 16_383);
    return client.scan({ ...request, slot: only, ...parseReadFlags(flags) }, session);
  }
  if ((slot ?? session.token ?? flags.maxStaleness) !== undefined || level !== 'linearizable')
    throw new UsageError(
      'a sorted scan reads all slots linearizably: omit --slot, --level, --max-staleness and --session-token',
    );
  return client.range({ ...request, reverse, start: start ?? '', end: end ?? '' });
}

function printKeyValueTable(rows: readonly KeyValueMessage[], keysOnly: boolean): void {
  const short = (line: string): string => (line.length > 60 ? `${line.slice(0, 57)}...` : line);
  printTable(
    keysOnly ? ['key', 'revision'] : ['key', 'revision', 'value'],
    rows.map((kv) => {
      const head = [formatOneLine(kv.key), String(kv.revision)];
      return keysOnly ? head : [...head, short(formatOneLine(kv.value))];
    }),
  );
  console.log(`${rows.length} keys`);
}
