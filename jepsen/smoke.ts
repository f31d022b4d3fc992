/** Defines the short runs of `--smoke`, which the test suites use. */

/**
 * The faults of each workload. CI runs `append` and `txn`, and the release suite runs all of them.
 * A large snapshot takes too long for such a run.
 */
export const smokeFaults: ReadonlyMap<string, readonly string[]> = new Map([
  ['append', ['kill', 'partition', 'transfer', 'power', 'disk-error']],
  ['txn', ['kill', 'pause', 'partition', 'migrate', 'transfer']],
  ['set', ['kill', 'migrate', 'damage']],
  ['register', ['partition', 'suspend', 'clock-rate']],
  ['counter', ['kill', 'loss', 'pin', 'slow-name']],
  ['bank', ['partition', 'membership', 'disk-full']],
  ['scan', ['pause', 'split-merge', 'snapshot']],
  ['paging', ['kill', 'partition', 'migrate', 'dead-name']],
  ['redis-list', ['kill', 'migrate', 'slow']],
  ['redis-counter', ['partition', 'transfer', 'clock-minority']],
  ['redis-queue', ['transfer', 'migrate', 'slow-disk']],
  ['redis-strings', ['kill', 'partition', 'migrate', 'stale-name']],
  ['watch', ['kill-all', 'partition', 'migrate']],
  ['lock', ['pause', 'partition', 'clock-step']],
  ['txn-large', ['kill', 'migrate', 'transfer']],
]);

export const smokeOptions = {
  nodes: 3,
  shards: 2,
  replicas: 3,
  time: 40,
  clients: 8,
  rate: 200,
  timeout: 5000,
  gap: 2,
  effectsWanted: { power: 3 },
} as const;
