/** Defines `quorate redis import` and `export`, which move data between Redis and Quorate. */
import { existsSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { Command } from 'commander';
import { defaultNodeName } from '../../auth/identity.js';
import { timeoutMsMax } from '../../client/client-options.js';
import { checkAuthToken } from '../../client/connections.js';
import { readTlsFiles } from '../../client/tls.js';
import { defaultPorts, formatAddress, parseAddress, type Address } from '../../config/address.js';
import {
  readCredentials,
  parseEndpoints,
  parseInteger,
  parseTimeoutMs,
  withClientFlags,
  type ClientFlags,
} from '../options.js';
import { databaseCount } from '../../slots/databases.js';
import { UsageError } from '../output.js';
import type { ServerOptions } from './connection.js';
import { exportCommand } from './export/definition.js';
import { addFollowFlags, parseFollowMethod, type FollowFlags } from './follow/follow-flags.js';

interface ImportFlags extends ClientFlags, FollowFlags {
  /** The Redis address of the Quorate node to import into. */
  readonly to?: string;
  /** A glob pattern that selects the keys to import. */
  readonly match?: string;
  readonly replace?: boolean;
  /** If true, keys that exist only in Quorate are deleted. */
  readonly delete?: boolean;
  readonly verifyOnly?: boolean;
  /** If true, the user accepts that other databases and Redis functions are not imported. */
  readonly partial?: boolean;
  /** The database of Quorate that receives one database of the source. */
  readonly toDatabase?: string;
  /** The only database of a file that is imported. */
  readonly fromDatabase?: string;
  /** A directory with the CA of the source, and optionally a client certificate. */
  readonly sourceTls?: string;
  readonly concurrency?: string;
}

/** By default, a node's Redis port is this much lower than its gRPC client port. */
const redisPortOffset = 21;

export function redisCommand(): Command {
  const redis = new Command('redis').addHelpText(
    'after',
    `
Examples:
  quorate redis import dump.rdb                        copy an RDB file, which may be gzipped
  quorate redis import redis://old:6379 --follow       copy a server, and then its writes
  quorate redis import redis://old:6379                copy the keys that Quorate lacks
  quorate redis import redis://old:6379 --replace      also overwrite keys that differ
  quorate redis import redis://old:6379 --verify-only  compare both sides
  quorate redis import redis://old:6379/0 --to-database 1
  quorate redis export dump.rdb                        write a file that Redis loads
  quorate redis export dump.rdb --from /backups        convert the latest backup

Each database keeps its number. If the URL names a database, only that one is copied: to database 0, or to
--to-database.`,
  );
  addFollowFlags(
    withClientFlags(
      redis
        .command('import <source>')
        .description('copy all keys from an RDB file, or from a running server at a redis:// URL'),
    ),
  )
    .option(
      '--source-tls <directory>',
      'ca.crt for a rediss:// URL, and tls.crt and tls.key if the server requires a client certificate',
    )
    .option('--from-database <n>', 'copy only this database of a file')
    .option('--to <address>', 'Redis address of a node (default: port of --endpoints minus 21)')
    .option('--to-database <n>', 'copy only one database, to this database of Quorate (0 to 15)')
    .option('--match <pattern>', 'only keys that match, for example user:*')
    .option('--replace', 'replace keys that have another value in Quorate')
    .option('--delete', 'delete keys that only Quorate has')
    .option(
      '--partial',
      'accept that Redis functions, module indexes, some databases or the tail of an AOF are not imported, and that --delete spares databases that are empty in the source',
    )
    .option('--verify-only', 'only compare')
    .option(
      '--concurrency <n>',
      'most keys or batches of keys copied concurrently (default: 256, or 64 in a scan)',
    )
    .action(runImportCommand);
  redis.addCommand(exportCommand());
  return redis;
}

async function runImportCommand(location: string, flags: ImportFlags): Promise<void> {
  const {
    match,
    replace = false,
    verifyOnly = false,
    follow = false,
    fromDatabase,
    output,
  } = flags;
  const deletes = flags.delete === true;
  if (verifyOnly && (replace || deletes))
    throw new UsageError('--verify-only changes nothing: leave out --replace and --delete');
  const isUrl = location.includes('://');
  if (follow && (verifyOnly || !isUrl))
    throw new UsageError('--follow needs the URL of a server, and excludes --verify-only');
  const followMethod = parseFollowMethod(flags);
  if (isUrl && fromDatabase !== undefined)
    throw new UsageError('--from-database is for files: end the URL with the database instead');
  const timeoutMs = parseTimeoutMs(flags);
  const server = addSourceTls(isUrl ? parseRedisUrl(location, timeoutMs) : undefined, flags);
  const namesDatabase = isUrl ? /\d/.test(new URL(location).pathname) : fromDatabase !== undefined;
  const toDatabase = flags.toDatabase ?? (namesDatabase ? '0' : undefined);
  const request = {
    targetDatabase:
      toDatabase === undefined
        ? undefined
        : parseInteger('--to-database', toDatabase, 0, databaseCount - 1),
    targets: buildTargetOptions(flags, timeoutMs),
    pattern: match,
    concurrency: parseInteger(
      '--concurrency',
      flags.concurrency ?? (isUrl && !follow ? '64' : '256'),
      1,
      256,
    ),
    copies: !verifyOnly,
    isPartial: flags.partial === true,
    replaces: replace,
    deletes,
    isJson: output === 'json',
  };
  // The implementations are imported lazily, so that `--help` does not load ioredis.
  if (server === undefined) {
    const database = parseInteger('--from-database', fromDatabase ?? '0', 0, 2 ** 31);
    const { runFileImport } = await import('./file-command.js');
    return runFileImport({ ...request, source: { path: requireFile(location), database } });
  }
  if (followMethod !== undefined) {
    const { runFollowingImport } = await import('./follow/follow-command.js');
    return runFollowingImport({ ...request, source: server }, followMethod);
  }
  const { runImport } = await import('./import-command.js');
  await runImport({ ...request, source: server });
}

function addSourceTls(
  server: ServerOptions | undefined,
  { sourceTls }: ImportFlags,
): ServerOptions | undefined {
  if (sourceTls === undefined) return server;
  if (server?.isEncrypted !== true) throw new UsageError('--source-tls needs a rediss:// URL');
  // `readTlsFiles` cannot be used here, because it requires that the same CA has issued the
  // server's and the client's certificates.
  const read = (name: string): Buffer => {
    const path = join(sourceTls, name);
    if (!existsSync(path)) throw new UsageError(`--source-tls: no such file: ${path}`);
    return readFileSync(path);
  };
  const hasOwn = ['tls.crt', 'tls.key'].some((name) => existsSync(join(sourceTls, name)));
  return {
    ...server,
    tls: { ca: read('ca.crt'), ...(hasOwn && { cert: read('tls.crt'), key: read('tls.key') }) },
  };
}

function requireFile(path: string): string {
  const stats = statSync(path, { throwIfNoEntry: false });
  if (stats?.isFile() === true) return path;
  // A mistyped URL may contain a password, which the error omits.
  const name = path.replace(/^.*@/, '');
  throw new UsageError(
    stats === undefined
      ? `no such file: ${name} (for a server, the URL must be redis://host:port)`
      : `${name} is not a regular file, which the import must be able to read twice`,
  );
}

/** Parses redis://[[user]:password@]host[:port][/database]. The scheme rediss:// selects TLS. */
export function parseRedisUrl(text: string, timeoutMs: number): ServerOptions {
  const url = URL.canParse(text) ? new URL(text) : undefined;
  const [, database] = /^\/?(\d*)$/.exec(url?.pathname ?? '') ?? [];
  if (!/^rediss?:$/.test(url?.protocol ?? '') || !url?.hostname || database === undefined)
    // The error does not quote the URL, because it may contain a password.
    throw new UsageError(
      'the URL must be redis://[user:password@]host:port[/database], or rediss://',
    );
  const password = decodeUrlComponent(url.password) || process.env['REDISCLI_AUTH'];
  return {
    host: url.hostname.replace(/^\[|\]$/g, ''),
    port: Number(url.port || 6379),
    ...(url.username === '' ? {} : { username: decodeUrlComponent(url.username) }),
    ...(password ? { password } : {}),
    database: Number(database),
    isEncrypted: url.protocol === 'rediss:',
    timeoutMs,
  };
}

function decodeUrlComponent(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    throw new UsageError(
      'the URL has a % that does not start an escape sequence: write %25 for it',
    );
  }
}

/**
 * Returns the connection settings for the Redis ports of Quorate's nodes, with the same TLS files and
 * token as other commands.
 */
export function buildTargetOptions(
  flags: ImportFlags,
  timeoutMs: number,
): readonly ServerOptions[] {
  const [credentials, addresses] = [readCredentials(flags), listTargetAddresses(flags)];
  checkAuthToken(credentials, addresses.map(formatAddress));
  const { tls, tlsName = defaultNodeName, token } = credentials;
  const options = {
    database: 0,
    timeoutMs,
    // A node gives a Redis command the longest timeout that a client may ask for.
    commandDeadlineMs: timeoutMsMax,
    isEncrypted: tls !== undefined,
    ...(typeof tls === 'string' && { tls: { ...readTlsFiles(tls), servername: tlsName } }),
    ...(token !== undefined && { password: token }),
  };
  return addresses.map((address) => ({ ...address, ...options }));
}

function listTargetAddresses({ to, endpoints }: ImportFlags): readonly Address[] {
  if (to !== undefined) {
    const target = parseAddress(to, defaultPorts.redis);
    if (target === undefined) throw new UsageError(`--to: '${to}' is not host:port or a host`);
    return [target];
  }
  return parseEndpoints(endpoints).map((endpoint) => {
    const { host, port } = parseAddress(endpoint) ?? { host: '', port: 0 };
    if (port <= redisPortOffset)
      throw new UsageError(`no Redis port belongs to ${formatAddress({ host, port })}: use --to`);
    return { host, port: port - redisPortOffset };
  });
}
