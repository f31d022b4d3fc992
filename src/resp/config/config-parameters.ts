/**
 * The parameters of CONFIG GET and CONFIG SET, which apply to one node until it restarts. Most exist
 * for compatibility with tools and clients. The parameters of Redis' encodings can be set, but have no effect, because Quorate has
 * its own storage layout.
 */
import type { Glob } from '../protocol/glob.js';
import { parseNotificationFlags } from '../pubsub/notification-flags.js';

/** The only parameter that applies to the whole cluster. CONFIG reads and writes a cluster setting. */
export const notificationsParameter = 'notify-keyspace-events';

/** The settable parameters, with Redis' default values. */
const encodingParameters = {
  'hash-max-listpack-entries': '512',
  'hash-max-listpack-value': '64',
  'list-max-listpack-size': '-2',
  'list-compress-depth': '0',
  'set-max-intset-entries': '512',
  'set-max-listpack-entries': '128',
  'set-max-listpack-value': '64',
  'stream-node-max-bytes': '4096',
  'stream-node-max-entries': '100',
  'zset-max-listpack-entries': '128',
  'zset-max-listpack-value': '64',
};
/**
 * The threshold is in microseconds. It is ten times Redis' default, because a command's time
 * includes its commit, and a write that takes 10 ms under load is normal.
 */
const slowLogParameters = { 'slowlog-log-slower-than': '100000', 'slowlog-max-len': '128' };
/** The slow log then holds about 50 MiB at most. */
const slowLogLengthMax = 10_000;
/** The read-only parameters, whose values are true of every Quorate node. */
const readOnlyParameters = {
  appendfsync: 'always',
  appendonly: 'yes',
  // CONFIG GET replaces this value on a port that has numbered databases.
  databases: '1',
  'latency-monitor-threshold': '0',
  'latency-tracking': 'no',
  maxclients: '10000',
  maxmemory: '0',
  'maxmemory-policy': 'noeviction',
  requirepass: '',
  save: '',
  timeout: '0',
};

export type ParameterPairs = readonly (readonly [name: string, value: string])[];

export class ConfigParameters {
  private values: ReadonlyMap<string, string> = new Map(
    Object.entries({
      ...readOnlyParameters,
      ...encodingParameters,
      ...slowLogParameters,
      [notificationsParameter]: '',
    }),
  );
  /** The slow log's parameters as numbers, because every command reads the threshold. */
  slowLogThresholdMs = 0;
  slowLogLengthMax = 0;

  constructor() {
    this.parseSlowLogParameters();
  }

  /**
   * Returns the parameters that match any pattern, under both their current (listpack) and legacy
   * (ziplist) names.
   */
  find(patterns: readonly Glob[]): readonly (readonly [name: string, value: string])[] {
    const named = [...this.values].flatMap(([name, value]) =>
      [...new Set([name, name.replace('listpack', 'ziplist')])].map(
        (alias) => [alias, value] as const,
      ),
    );
    return named.filter(([name]) => patterns.some((pattern) => pattern.matches(Buffer.from(name))));
  }

  /**
   * Sets all parameters atomically. If any pair is invalid, changes nothing and returns the error
   * message.
   */
  set(pairs: ParameterPairs): string | undefined {
    const values = this.merge(pairs);
    if (typeof values === 'string') return values;
    this.values = values;
    this.parseSlowLogParameters();
    return undefined;
  }

  /** Returns the error message that `set` would return, and changes nothing. */
  validate(pairs: ParameterPairs): string | undefined {
    const values = this.merge(pairs);
    return typeof values === 'string' ? values : undefined;
  }

  private merge(pairs: ParameterPairs): ReadonlyMap<string, string> | string {
    const values = new Map(this.values);
    for (const [givenName, value] of pairs) {
      const name = givenName.toLowerCase().replace('ziplist', 'listpack');
      const old = values.get(name);
      if (old === undefined)
        return `ERR Unknown option or number of arguments for CONFIG SET - '${givenName}'`;
      const problem = value === old ? undefined : validateParameter(name, value);
      if (problem !== undefined)
        return `ERR CONFIG SET failed (possibly related to argument '${givenName}') - ${problem}`;
      values.set(name, value);
    }
    return values;
  }

  private parseSlowLogParameters(): void {
    const thresholdUs = Number(this.values.get('slowlog-log-slower-than'));
    this.slowLogThresholdMs = thresholdUs < 0 ? Infinity : thresholdUs / 1000;
    this.slowLogLengthMax = Number(this.values.get('slowlog-max-len'));
  }
}

function validateParameter(name: string, value: string): string | undefined {
  if (name === notificationsParameter)
    return parseNotificationFlags(value) === undefined
      ? "Invalid event class character. Use 'Ag$lshzxeKEtmdn'."
      : undefined;
  if (name in readOnlyParameters) return "can't set immutable config";
  if (!/^-?\d{1,18}$/.test(value)) return "argument couldn't be parsed into an integer";
  if (name === 'list-max-listpack-size') return undefined;
  const min = name === 'slowlog-log-slower-than' ? -1 : 0;
  const max = name === 'slowlog-max-len' ? slowLogLengthMax : 2n ** 63n - 1n;
  if (Number(value) >= min && Number(value) <= max) return undefined;
  return `argument must be between ${min} and ${max} inclusive`;
}
