import { expect } from 'chai';
import {
  decodeMetaCommand,
  encodeMetaCommand,
  requiredCommandVersion,
  type CommandOf,
  type MetaCommand,
} from '../../src/meta/commands/schema.js';
import type { Topology } from '../../src/meta/topology/topology.js';
import { after, apply, clusterOf, firstNodes, initOf, reasonOf } from './clusters.js';

const nowMs = 2000;
const point = { point: 2, basePoint: 1, backup: '', takenMs: 20, hash: 'b' };
const backup = { point: 1, basePoint: 1, backup: 'first', takenMs: 10, hash: 'a' };

function update(targetId: number, fields: Partial<CommandOf<'updateStandby'>>): MetaCommand {
  return { kind: 'updateStandby', targetId, nowMs, ...fields };
}

function promote(targetId: number, finished = false): MetaCommand {
  return { kind: 'promoteStandby', targetId, finished, nowMs };
}

function expectIgnored(topology: Topology, ...commands: readonly MetaCommand[]): void {
  for (const command of commands) {
    const { topology: next, result } = apply(topology, command);
    expect([result.kind, next], JSON.stringify(command)).to.deep.equal(['done', topology]);
  }
}

describe('the metadata commands of a standby', () => {
  const empty = clusterOf(3, { standbyOf: 'prod/1', level: 8 });
  const copying = after(empty, update(0, { next: backup }));
  const complete = after(copying, update(1, { completed: true }));
  const promoting = after(complete, promote(1));
  const promoted = after(promoting, promote(1, true));

  it('give each target a fresh migration id, and replace only the expected one', () => {
    const { standby, next } = after(complete, update(1, { next: point }));
    expect(standby).to.deep.include({ applied: { ...backup, id: 1 }, target: { ...point, id: 2 } });
    expect(next.migration).to.equal(3);
    expectIgnored(copying, update(0, { next: backup }), update(2, { completed: true }));
  });

  it('D720: change no target once the promotion has begun', () => {
    const changes = [{ next: point }, { next: backup }, { divergence: 'differs' }];
    for (const topology of [promoting, promoted])
      expectIgnored(topology, promote(1), ...changes.map((fields) => update(1, fields)));
  });

  it('D721: neither promote nor add a point to an incomplete or diverged target', () => {
    const diverged = after(complete, update(1, { divergence: 'differs' }));
    expectIgnored(empty, promote(0), update(0, { next: point }));
    for (const topology of [copying, diverged]) {
      expectIgnored(topology, promote(1), update(1, { next: point }));
      expect(after(topology, update(1, { next: backup })).standby?.target?.id).to.equal(2);
    }
  });

  it('D721: promote only at the named target, and finish only what has begun', () => {
    const later = after(complete, update(1, { next: point }), update(2, { completed: true }));
    expectIgnored(later, promote(1), promote(2, true));
    expect(promoted.standby?.state).to.equal('promoted');
  });

  for (const group of [0, 1])
    it(`D722: need a backup that was chosen after the forced recovery of group ${group}`, () => {
      const members = [...(group === 0 ? empty.metadata : (empty.shards[0]?.replicas ?? []))];
      const recovered = after(copying, { kind: 'recoverGroup', group, generation: 1, members });
      const diverged = apply(recovered, update(1, { completed: true })).topology;
      expectIgnored(diverged, promote(1));
      const id = diverged.next.migration;
      const repaired = after(
        diverged,
        update(diverged.standby?.target?.id ?? 0, { next: backup }),
        update(id, { completed: true }),
      );
      expect(after(repaired, promote(id)).standby?.state).to.equal('promoting');
    });

  it('keep the slots in their shards until the promotion has finished', () => {
    const create: MetaCommand = { kind: 'createShard', replication: 3 };
    for (const topology of [empty, promoting])
      expect(reasonOf(apply(topology, create).result)).to.equal('isStandby');
    expect(after(promoted, create).shards).to.have.length(empty.shards.length + 1);
  });

  it('are refused by an ordinary cluster', () => {
    for (const command of [update(0, { next: backup }), promote(0)])
      expect(reasonOf(apply(clusterOf(3), command).result)).to.equal('notStandby');
  });

  it('keep their format version in the log', () => {
    const init = initOf(firstNodes(3), { standbyOf: 'prod/1' });
    for (const command of [init, update(0, { next: backup }), promote(1)]) {
      expect(requiredCommandVersion(command)).to.equal(7);
      expect(decodeMetaCommand(encodeMetaCommand(command)).command).to.deep.equal(command);
    }
  });
});
