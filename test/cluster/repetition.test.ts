import { expect } from 'chai';
import { findPreviousResult } from '../../src/cluster/repeated-commands.js';
import type { MetaCommand } from '../../src/meta/commands/schema.js';
import type { Topology } from '../../src/meta/topology/topology.js';
import { after, apply, clusterOf } from '../meta/clusters.js';

const nowMs = 5_000;
const cluster = clusterOf(5);
const move = { slots: [{ first: 0, last: 99 }], source: 1, target: 2 };
const other = { slots: [{ first: 100, last: 109 }], source: 1, target: 3 };
const start = (...moves: (typeof move)[]): MetaCommand => ({
  kind: 'startMigrations',
  moves,
  nowMs,
});
const cancel = { kind: 'setMigration', id: 1, action: 'cancel', reason: '', nowMs } as const;
const moved: MetaCommand = {
  kind: 'moveSlots',
  id: 1,
  slots: move.slots,
  keys: 1,
  bytes: 1,
  freezeMs: 1,
  nowMs,
};
const from = (topology: Topology, shard: number): number =>
  topology.shards.find(({ id }) => id === shard)?.replicas[0]?.node ?? 0;
const free = (topology: Topology, shard: number): number => {
  const replicas = topology.shards.find(({ id }) => id === shard)?.replicas ?? [];
  return topology.nodes.find(({ id }) => !replicas.some(({ node }) => node === id))?.id ?? 0;
};
const replace = (topology: Topology): MetaCommand => ({
  kind: 'replaceReplica',
  shard: 1,
  from: from(topology, 1),
  to: free(topology, 1),
  nowMs,
});

describe('a retried cluster change whose first reply was lost', () => {
  const repeated: Record<string, readonly [MetaCommand, ...MetaCommand[]]> = {
    'a migration': [start(move)],
    'two migrations': [start(move, other)],
    'a migration that has ended': [start(move), moved],
    'a merge': [{ kind: 'mergeShard', shard: 1, into: [3, 2], nowMs }],
    'a split': [{ kind: 'splitShard', shard: 1, into: 3, nowMs }],
    'a replacement that has ended': [
      replace(cluster),
      { kind: 'endOperation', id: 1, state: 'done', progress: '', nowMs },
    ],
  };
  for (const [name, [command, ...meanwhile]] of Object.entries(repeated))
    it(`returns the original result: ${name}`, () => {
      const first = apply(cluster, command);
      const now = after(first.topology, ...meanwhile);
      expect(apply(now, command).result.kind).to.equal('refused');
      const { version } = now;
      const { issued } = first.result as { readonly issued?: object };
      expect(findPreviousResult(now, command)).to.deep.equal({
        kind: 'done',
        changed: false,
        version,
        issued,
      });
    });

  it('returns the original result even if the retry names the old map version', () => {
    const command: MetaCommand = { kind: 'setWeight', node: 1, weight: 7 };
    const now = after(cluster, command);
    expect(apply(now, command, cluster.version).result).to.include({ reason: 'versionMoved' });
    expect(findPreviousResult(now, command)).to.deep.include({ kind: 'done', changed: false });
    expect(findPreviousResult(cluster, command), 'not done yet').to.equal(undefined);
  });

  const running = after(cluster, start(move));
  const others: Record<string, readonly [Topology, MetaCommand]> = {
    'to another target': [running, start({ ...move, target: 3 })],
    'of other slots': [running, start({ ...move, slots: [{ first: 0, last: 50 }] })],
    'with one more move': [running, start(move, other)],
    'that is being cancelled': [after(running, cancel), start(move)],
    'that went back since': [
      after(running, moved, start({ ...move, source: 2, target: 1 })),
      start(move),
    ],
  };
  for (const [name, [topology, command]] of Object.entries(others))
    it(`does not mistake a different migration for a retry: ${name}`, () => {
      expect(apply(topology, command).result.kind).to.equal('refused');
      expect(findPreviousResult(topology, command)).to.equal(undefined);
    });

  it('does not mistake a different merge or split for a retry', () => {
    const merging = after(cluster, { kind: 'mergeShard', shard: 1, into: [2], nowMs });
    const commands: readonly MetaCommand[] = [
      { kind: 'mergeShard', shard: 1, into: [2, 3], nowMs },
      { kind: 'splitShard', shard: 1, into: 2, nowMs },
    ];
    for (const command of commands)
      expect(findPreviousResult(merging, command)).to.equal(undefined);
  });
});
