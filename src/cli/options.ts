/** The flags that many CLI commands share, and the parsers for their values. */
import type { Command } from 'commander';
import type { ClientOptions } from '../client/client-options.js';
import { QuorateClient } from '../client/quorate-client.js';
import { SessionToken } from '../client/session-token.js';
import { ReadLevel } from '../../proto/messages.js';
import { completeClientAddress } from '../config/address.js';
import { parseDurationMs } from './duration.js';
import { UsageError, type OutputFormat } from './output.js';

export const defaultEndpoint = '127.0.0.1:7400';

export interface ClientFlags {
  readonly endpoints: string;
  readonly timeout: string;
  readonly output: OutputFormat;
  /** The directory that holds the TLS certificates. */
  readonly tls?: string;
  /** The server name that the nodes' certificates must have. */
  readonly tlsName?: string;
  readonly authToken?: string;
}

/** Adds the connection, authentication and output flags to a command that talks to a cluster. */
export function withClientFlags(command: Command): Command {
  return command
    .option(
      '-e, --endpoints <list>',
      'client addresses, separated by commas (or QUORATE_ENDPOINTS)',
      readEnvironmentVariable('QUORATE_ENDPOINTS') ?? defaultEndpoint,
    )
    .option(
      '--timeout <duration>',
      'timeout of an operation including retries, up to 45s (bare number: milliseconds)',
      '10s',
    )
    .option(
      '--tls <directory>',
      'certificate directory created by `quorate cert` (or QUORATE_TLS; default: no TLS)',
    )
    .option(
      '--tls-name <name>',
      'name expected in node certificates, as set by the server option --tls-name (or QUORATE_TLS_NAME)',
    )
    .option(
      '--auth-token <token>',
      'authentication token (or QUORATE_TOKEN, which does not show in the process list)',
    )
    .option('-o, --output <form>', 'output format: table or json', parseOutputFormat, 'table');
}

export function parseOutputFormat(text: string): OutputFormat {
  if (text === 'table' || text === 'json') return text;
  throw new UsageError(`-o must be table or json, got '${text}'`);
}

export function parseEndpoints(text: string, option = '--endpoints'): readonly string[] {
  return text.split(',').map((part) => {
    const endpoint = completeClientAddress(part.trim());
    if (endpoint !== undefined) return endpoint;
    throw new UsageError(
      `${option}: '${part.trim()}' is not host:port or a host (e.g. ${defaultEndpoint})`,
    );
  });
}

/** Calls `run` with a new client, and closes the client afterwards, even if `run` fails. */
export async function withClient<T>(
  flags: ClientFlags,
  run: (client: QuorateClient) => Promise<T>,
  { batching = true }: Pick<ClientOptions, 'batching'> = {},
): Promise<T> {
  const client = new QuorateClient({
    batching,
    endpoints: parseEndpoints(flags.endpoints),
    timeoutMs: parseTimeoutMs(flags),
    ...readCredentials(flags),
  });
  try {
    return await run(client);
  } finally {
    client.close();
  }
}

export function parseTimeoutMs({ timeout }: ClientFlags): number {
  return parseDurationMs('--timeout', timeout, { unit: 'ms', min: 1, max: 45_000 });
}

/** Parses `--max-staleness`. Returns 0, which selects the read level's default, if the flag is absent. */
export function parseMaxStalenessMs(text: string | undefined): number {
  if (text === undefined) return 0;
  return parseDurationMs('--max-staleness', text, {
    unit: 'ms',
    min: 1,
    max: Number.MAX_SAFE_INTEGER,
  });
}

/**
 * Returns the client's TLS settings and authentication token, from flags or environment variables.
 */
export function readCredentials(
  flags: ClientFlags,
): Pick<ClientOptions, 'tls' | 'tlsName' | 'token'> {
  const tls = flags.tls ?? readEnvironmentVariable('QUORATE_TLS');
  const tlsName = flags.tlsName ?? readEnvironmentVariable('QUORATE_TLS_NAME');
  const token = flags.authToken ?? readEnvironmentVariable('QUORATE_TOKEN');
  return {
    ...(tls !== undefined && { tls }),
    ...(tlsName !== undefined && { tlsName }),
    ...(token !== undefined && { token }),
  };
}

/**
 * Reads an environment variable. A blank value counts as unset, because Docker Compose expands an
 * unset `${TOKEN}` to an empty string.
 */
export function readEnvironmentVariable(name: string): string | undefined {
  return process.env[name]?.trim() || undefined;
}

export function parseInteger(name: string, text: string, min: number, max: number): number {
  const value = Number(text);
  if (text.trim() === '' || !Number.isSafeInteger(value) || value < min || value > max) {
    throw new UsageError(`${name} must be an integer from ${min} to ${max}, got '${text}'`);
  }
  return value;
}

/** The help text of the option --shards of the commands that create a cluster. */
export const shardsHelp = 'number of shards, 1 to 1024, or auto for as few as the cluster needs';

export function parseShardCount(text: string): number | 'auto' {
  if (text === 'auto') return text;
  const count = Number(text);
  if (Number.isInteger(count) && count >= 1 && count <= 1024) return count;
  throw new UsageError(
    `--shards must be an integer from 1 to 1024, got '${text}'; it may also be auto`,
  );
}

const byteUnits: Readonly<Record<string, number>> = {
  '': 1,
  B: 1,
  kB: 1e3,
  MB: 1e6,
  GB: 1e9,
  KiB: 2 ** 10,
  MiB: 2 ** 20,
  GiB: 2 ** 30,
};

/** Parses a size such as '500000', '10MiB' or '1.5 GB' into bytes. The caller checks the range. */
export function parseBytes(name: string, text: string): number {
  const [, digits = '', unit = ''] = /^(\d+(?:\.\d+)?)\s*([A-Za-z]*)$/.exec(text.trim()) ?? [];
  const size = byteUnits[unit];
  if (digits === '' || size === undefined)
    throw new UsageError(
      `${name} must be a number of bytes, e.g. 500000, 10MiB or 1.5GB (units: ` +
        `${Object.keys(byteUnits).slice(1).join(', ')}), got '${text}'`,
    );
  return Math.round(Number(digits) * size);
}

/** Parses a session token. The text `new` starts a new session, and undefined means no session. */
export function parseSessionToken(text: string | undefined): SessionToken | undefined {
  if (text === undefined) return undefined;
  return text === 'new' ? new SessionToken() : SessionToken.parse(text);
}

/** Parses a number without checking its range, for values that the cluster validates. */
export function parseNumber(name: string, text: string): number {
  const value = Number(text);
  if (text.trim() !== '' && Number.isFinite(value)) return value;
  throw new UsageError(`${name} must be a number, got '${text}'`);
}

const readLevels: Readonly<Record<string, number>> = {
  linearizable: ReadLevel.LINEARIZABLE,
  lease: ReadLevel.LEASE,
  'at-least': ReadLevel.AT_LEAST,
  stale: ReadLevel.STALE,
};

export function parseReadLevel(text: string): number {
  const level = readLevels[text];
  if (level === undefined) {
    throw new UsageError(
      `--level must be one of ${Object.keys(readLevels).join(', ')}, got '${text}'`,
    );
  }
  return level;
}
