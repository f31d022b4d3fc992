/** `quorate redis ...`: moves data in from servers that speak the protocol of Redis. */
import { Command } from 'commander';
import { defaultNodeName } from '../../auth/identity.js';
import { readTlsFiles } from '../../client/tls.js';
import { formatAddress, parseAddress, type Address } from '../../config/address.js';
import {
  accessOf,
  endpointsOf,
  parseInteger,
  parseTimeoutMs,
  withClientFlags,
  type ClientFlags,
} from '../options.js';
import { UsageError } from '../output.js';
import type { Server } from './connection.js';

interface ImportFlags extends ClientFlags {
  readonly to?: string;
  readonly match?: string;
  readonly replace?: boolean;
  readonly delete?: boolean;
  readonly verifyOnly?: boolean;
  readonly partial?: boolean;
  readonly concurrency: string;
}

/** From the port of gRPC clients down to the one of Redis clients, unless --redis-address says otherwise. */
const portDistance = 21;

export function redisCommand(): Command {
  const redis = new Command('redis').addHelpText(
    'after',
    `
Examples:
  quorate redis import redis://old:6379                copy what Quorate does not have
  quorate redis import redis://old:6379 --replace      copy what has changed since, too
  quorate redis import redis://old:6379 --verify-only  compare both sides`,
  );
  withClientFlags(
    redis
      .command('import <url>')
      .description('copy all keys, while their server runs, and compare both sides'),
  )
    .option('--to <address>', 'Redis address of a node (default: port of --endpoints minus 21)')
    .option('--match <pattern>', 'only keys that match, for example user:*')
    .option('--replace', 'replace keys that have another value in Quorate')
    .option('--delete', 'delete keys that only Quorate has')
    .option('--partial', 'accept that other databases and functions stay behind')
    .option('--verify-only', 'only compare')
    .option('--concurrency <n>', 'keys that are copied at the same time', '64')
    .action(importAll);
  return redis;
}

async function importAll(url: string, flags: ImportFlags): Promise<void> {
  const { match, replace = false, verifyOnly = false, output } = flags;
  const deletes = flags.delete === true;
  if (verifyOnly && (replace || deletes))
    throw new UsageError('--verify-only changes nothing: leave out --replace and --delete');
  const timeoutMs = parseTimeoutMs(flags);
  const request = {
    source: serverOf(url, timeoutMs),
    target: targetOf(flags, timeoutMs),
    pattern: match,
    concurrency: parseInteger('--concurrency', flags.concurrency, 1, 256),
    copies: !verifyOnly,
    isPartial: flags.partial === true,
    ...{ replaces: replace, deletes, isJson: output === 'json' },
  };
  // Other commands need not wait for the client library.
  const { runImport } = await import('./import-command.js');
  await runImport(request);
}

/** Reads redis://[[user]:password@]host[:port][/database]; rediss: with TLS. */
export function serverOf(text: string, timeoutMs: number): Server {
  const url = URL.canParse(text) ? new URL(text) : undefined;
  const [, database] = /^\/?(\d*)$/.exec(url?.pathname ?? '') ?? [];
  if (!/^rediss?:$/.test(url?.protocol ?? '') || !url?.hostname || database === undefined)
    // Its text may have a password.
    throw new UsageError(
      'the URL must be redis://[user:password@]host:port[/database], or rediss://',
    );
  const password = decoded(url.password) || process.env['REDISCLI_AUTH'];
  return {
    host: url.hostname.replace(/^\[|\]$/g, ''),
    port: Number(url.port || 6379),
    ...(url.username === '' ? {} : { username: decoded(url.username) }),
    ...(password ? { password } : {}),
    ...{ database: Number(database), isEncrypted: url.protocol === 'rediss:', timeoutMs },
  };
}

function decoded(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    throw new UsageError('the URL has a % that begins no code: write %25 for it');
  }
}

/** The node, with the access that its other clients have. */
function targetOf(flags: ImportFlags, timeoutMs: number): Server {
  const { tls, tlsName = defaultNodeName, token } = accessOf(flags);
  return {
    ...addressOf(flags),
    ...{ database: 0, timeoutMs, isEncrypted: tls !== undefined },
    ...(typeof tls === 'string' && { tls: { ...readTlsFiles(tls), servername: tlsName } }),
    ...(token !== undefined && { password: token }),
  };
}

function addressOf({ to, endpoints }: ImportFlags): Address {
  if (to !== undefined) {
    const target = parseAddress(to);
    if (target === undefined) throw new UsageError(`--to: '${to}' is not host:port`);
    return target;
  }
  const [first = ''] = endpointsOf(endpoints);
  const { host, port } = parseAddress(first) ?? { host: '', port: 0 };
  if (port <= portDistance)
    throw new UsageError(`no Redis port belongs to ${formatAddress({ host, port })}: use --to`);
  return { host, port: port - portDistance };
}
