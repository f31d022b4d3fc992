/**
 * Defines the cluster-wide settings that operators can change at run time, with their ranges and
 * defaults.
 */
import { autopilotModes, type AutopilotMode } from '../../config/autopilot.js';

interface Setting {
  readonly min: number;
  readonly max: number;
  /** The default value. */
  readonly first: number;
  /** The command version that introduced the setting. It defaults to 1. */
  readonly since?: number;
  /** The description that `quorate cluster settings` prints. */
  readonly meaning: string;
  /** The names of the values 0, 1 and so on, if the setting is an enumeration. */
  readonly valueNames?: readonly string[];
}

const dayMs = 86_400_000;

const settingDefinitions: ReadonlyMap<string, Setting> = new Map([
  [
    'suspectAfterMs',
    { min: 100, max: dayMs, first: 3_000, meaning: 'silence after which a node is suspect' },
  ],
  [
    'downAfterMs',
    { min: 100, max: dayMs, first: 10_000, meaning: 'silence after which a node is down' },
  ],
  [
    'replaceAfterMs',
    {
      min: 100,
      max: 30 * dayMs,
      first: 300_000,
      meaning: 'time without a node before its replicas are rebuilt elsewhere',
    },
  ],
  [
    'repairsMax',
    {
      min: 0,
      max: 64,
      first: 2,
      meaning: 'most replicas rebuilt at the same time; 0 pauses rebuilding',
    },
  ],
  [
    'migrationsMax',
    {
      min: 0,
      max: 64,
      first: 4,
      since: 2,
      meaning: 'most migrations that run at the same time; 0 starts no more',
    },
  ],
  [
    'migrationBytesPerSecond',
    {
      min: 65_536,
      max: 10_000_000_000,
      first: 33_554_432,
      since: 2,
      meaning: 'copy speed of a migration without a limit of its own',
    },
  ],
  [
    'freezeMsMax',
    {
      min: 100,
      max: 60_000,
      first: 2_000,
      since: 2,
      meaning: 'longest freeze of a slot; then the source serves it again',
    },
  ],
  [
    'migrationGiveUpMs',
    {
      min: 1_000,
      max: dayMs,
      first: 60_000,
      since: 2,
      meaning: 'time without progress after which a migration fails',
    },
  ],
  [
    'spreadMax',
    {
      min: 0,
      max: 64,
      first: 1,
      since: 4,
      meaning:
        'most replicas moved at the same time to balance nodes; 0 stops the balancer and the autopilot',
    },
  ],
  [
    'spreadAfterMs',
    {
      min: 1_000,
      max: 30 * dayMs,
      first: 600_000,
      since: 4,
      meaning: 'time that all nodes must be up before the balancer or the autopilot moves anything',
    },
  ],
  [
    'notifyKeyspaceEvents',
    {
      min: 0,
      max: 2 ** 14 - 1,
      first: 0,
      since: 5,
      meaning:
        "Redis' keyspace notifications, as a bit mask that CONFIG SET notify-keyspace-events writes; 0 is off",
    },
  ],
  [
    'transactionSlotsMax',
    {
      min: 1024,
      max: 65_536,
      first: 65_536,
      since: 6,
      meaning:
        'most slots that one writing command or transaction may hold; other writes to them wait for it',
    },
  ],
  [
    'autopilot',
    {
      min: 0,
      max: 2,
      first: 1,
      since: 6,
      valueNames: autopilotModes,
      meaning:
        'whether the cluster splits, merges and relocates shards by itself; a new cluster starts with on',
    },
  ],
  [
    'replicas',
    {
      min: 1,
      max: 7,
      first: 3,
      since: 6,
      meaning:
        'replicas that the autopilot gives each shard once there are enough hosts; it never removes any',
    },
  ],
  [
    'shardMibMax',
    {
      min: 1,
      max: 1024 * 1024,
      first: 8192,
      since: 6,
      meaning: 'size above which the autopilot splits a shard, in MiB',
    },
  ],
  [
    'shardsMin',
    {
      min: 1,
      max: 16_384,
      first: 8,
      since: 6,
      meaning:
        'fewest shards that automatic merges leave; a new cluster starts with its number of shards',
    },
  ],
  [
    'diskPercentMax',
    {
      min: 20,
      max: 100,
      first: 80,
      since: 6,
      meaning:
        'disk usage above which replicas leave a node; balancing stays 10 points below it, and 100 is no limit',
    },
  ],
  [
    'mergeAfterMs',
    {
      min: 1_000,
      max: 3650 * dayMs,
      first: dayMs,
      since: 6,
      meaning: 'time without a busy node before the autopilot merges shards',
    },
  ],
  [
    'manualHoldMs',
    {
      min: 0,
      max: 3650 * dayMs,
      first: dayMs,
      since: 6,
      meaning: 'time for which the balancer and the autopilot keep what an operator placed by hand',
    },
  ],
  [
    'checkEveryMs',
    {
      min: 0,
      max: 3650 * dayMs,
      first: dayMs,
      since: 7,
      meaning: 'time between two comparisons of the replicas of each shard; 0 turns them off',
    },
  ],
  [
    'backupJournalMib',
    {
      min: 1,
      max: 1024 * 1024,
      first: 1024,
      since: 7,
      meaning:
        'disk space per node for the journal of changed keys that restore points need, in MiB',
    },
  ],
]);

/** Lists all settings with their current values. */
export function describeSettings(
  current: Readonly<Record<string, number>>,
): readonly (Setting & { readonly name: string; readonly value: number })[] {
  return [...settingDefinitions].map(([name, setting]) => ({
    ...setting,
    name,
    value: current[name] ?? setting.first,
  }));
}

/**
 * Returns the settings that `init` stores. Settings added after version 1 are not stored and use
 * their defaults, so that `init` produces identical bytes in every release.
 */
export function initialSettings(): Readonly<Record<string, number>> {
  const known = [...settingDefinitions].filter(([, { since = 1 }]) => since === 1);
  return Object.fromEntries(known.map(([name, { first }]) => [name, first]));
}

/**
 * Returns the current value of a setting, or its default. Throws RangeError for an unknown name.
 */
export function getSetting(current: Readonly<Record<string, number>>, name: string): number {
  const value = current[name] ?? settingDefinitions.get(name)?.first;
  if (value === undefined) throw new RangeError(`there is no setting '${name}'`);
  return value;
}

export function getAutopilotMode(current: Readonly<Record<string, number>>): AutopilotMode {
  return autopilotModes[getSetting(current, 'autopilot')] ?? 'off';
}

/** Returns the command version that introduced a setting. */
export function getSettingVersion(name: string): number {
  return settingDefinitions.get(name)?.since ?? 1;
}

/**
 * Returns an error message if a setting's new value is invalid, or undefined if it is valid.
 * Settings newer than the command's format `version` count as unknown.
 */
export function validateSetting(
  current: Readonly<Record<string, number>>,
  { name, value }: { readonly name: string; readonly value: number },
  version: number,
): string | undefined {
  const setting = settingDefinitions.get(name);
  if (setting === undefined || version < getSettingVersion(name))
    return `unknown setting '${name}': use one of ${[...settingDefinitions.keys()].join(', ')}`;
  const { min, max } = setting;
  if (!Number.isInteger(value) || value < min || value > max)
    return `${name} must be an integer from ${min} to ${max}, got ${value}`;
  const after: Readonly<Record<string, number>> = { ...current, [name]: value };
  const { suspectAfterMs = 0, downAfterMs = 0 } = after;
  if (suspectAfterMs <= downAfterMs) return undefined;
  return (
    `suspectAfterMs (${suspectAfterMs}) must not be above downAfterMs (${downAfterMs}): ` +
    'change the other one first'
  );
}
