import { expect } from 'chai';
import fc from 'fast-check';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import {
  decodeMetaCommand,
  encodeMetaCommand,
  type MetaCommand,
} from '../../src/meta/commands/schema.js';
import { diffTopologyRecords, decodeTopology } from '../../src/meta/topology/storage-format.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import { cases, hasAllCases } from '../support/cases.js';
import { testSeed } from '../support/property-seed.js';
import { after, firstNode, initOf } from './clusters.js';
import { command, first, migrating, pinning } from './random-commands.js';
import { deeplyFrozen, TopologyCheck } from './topology-check.js';

/**
 * Applies a history, checks all invariants after every command, and counts the events that
 * occurred.
 */
function play(commands: readonly MetaCommand[], happened?: Map<string, number>): Topology {
  const check = new TopologyCheck();
  const pieces = new Map<string, string>();
  let topology = emptyTopology;
  for (const each of commands) {
    const before = deeplyFrozen(topology);
    const { topology: next, result } = applyCommand(
      before,
      decodeMetaCommand(encodeMetaCommand(each)),
    );
    const changed = result.kind === 'done' && result.changed;
    const what = changed ? each.kind : result.kind === 'refused' ? result.reason : 'unchanged';
    happened?.set(what, (happened.get(what) ?? 0) + 1);
    expect(result.version).to.equal(before.version + (changed ? 1 : 0));
    expect(next.version).to.equal(result.version);
    if (changed) expect({ ...next, version: before.version }).to.not.deep.equal(before);
    else expect(next).to.equal(before);
    for (const [name, text] of diffTopologyRecords(before, next)) {
      if (text === undefined) pieces.delete(name);
      else pieces.set(name, text);
    }
    check.check(next);
    topology = next;
  }
  expect(decodeTopology([...pieces].toSorted(([a], [b]) => (a < b ? -1 : 1)))).to.deep.equal(
    topology,
  );
  return topology;
}

/**
 * Runs random histories, then fixed-seed histories, and returns the deterministic event counts of
 * the latter. Returns undefined in a reduced run.
 */
function playMany(histories: fc.Arbitrary<MetaCommand[]>): Map<string, number> | undefined {
  const happened = new Map<string, number>();
  const played = fc.property(first, histories, (init, commands) => {
    play([init, ...commands], happened);
  });
  // With the default seed, the fixed histories begin with the same ones.
  if (!hasAllCases || testSeed !== 1) fc.assert(played, { numRuns: cases(50) });
  if (!hasAllCases) return undefined;
  happened.clear();
  fc.assert(played, { numRuns: 100, seed: 1 });
  return happened;
}

describe('any sequence of metadata commands', function () {
  this.timeout(600_000);

  it('D01: keeps one owner per slot, replicas on distinct hosts, and ids unique, even across restarts', () => {
    const happened = playMany(fc.array(command, { minLength: 20, maxLength: 60 }));
    if (happened === undefined) return;
    // Checks that each case occurred, because otherwise its rule was not tested.
    for (const kind of [
      'init',
      'addNode',
      'replaceNode',
      'nodeNotDown',
      'setNodeState',
      'setWeight',
      'setLabels',
      'drain',
      'undrain',
      'removeNode',
      'addReplica',
      'removeReplica',
      'replaceReplica',
      'setLeader',
      'createShard',
      'setSetting',
      'endOperation',
      'setMetadata',
      'initTwice',
      'badWeight',
      'sharedHost',
      'nodeRemoved',
      'nodeNotUp',
      'replicasLeft',
      'operationRunning',
      'operationEnded',
    ])
      expect(happened.get(kind) ?? 0, `${kind} happened`).to.be.greaterThan(0);
  });

  it('D30: keeps each slot in one shard and at most one migration, and never lowers epochs or ids', () => {
    const happened = playMany(fc.array(migrating, { minLength: 30, maxLength: 80 }));
    if (happened === undefined) return;
    for (const kind of [
      'startMigrations',
      'setMigration',
      'throttleMigration',
      'moveSlots',
      'failMigration',
      'endMigration',
      'removeShard',
      'mergeShard',
      'splitShard',
      'badSlots',
      'badMove',
      'badThrottle',
      'badSplit',
      'notOwner',
      'slotMigrating',
      'unknownMigration',
      'migrationEnded',
      'migrationNotBegun',
      'shardInUse',
    ])
      expect(happened.get(kind) ?? 0, `${kind} happened`).to.be.greaterThan(0);
  });

  it('D25: keeps pins (dedicated slots for keys or prefixes) from overlapping, keeps each in one shard, and never reuses their ids', () => {
    const some = fc.oneof({ weight: 5, arbitrary: pinning }, { weight: 2, arbitrary: migrating });
    const happened = playMany(fc.array(some, { minLength: 30, maxLength: 80 }));
    if (happened === undefined) return;
    for (const kind of [
      'pinKeys',
      'unpinKeys',
      'pinFilled',
      'pinGone',
      'moveSlots',
      'badPin',
      'pinExists',
      'unknownPin',
      'slotMigrating',
    ])
      expect(happened.get(kind) ?? 0, `${kind} happened`).to.be.greaterThan(0);
  });

  it('R41: produces identical topologies from identical commands, including field order', () => {
    fc.assert(
      fc.property(
        first,
        fc.array(fc.oneof(command, migrating, pinning), { maxLength: 40 }),
        (init, commands) => {
          const [one, two] = [play([init, ...commands]), play([init, ...commands])];
          expect(JSON.stringify(one)).to.equal(JSON.stringify(two));
        },
      ),
      { numRuns: cases(40) },
    );
  });

  it('stores and loads any slot map unchanged', () => {
    const base = after(emptyTopology, initOf([firstNode(1)], { shards: 3 }));
    const borders = fc.uniqueArray(fc.integer({ min: 1, max: 16_383 }), { maxLength: 300 });
    fc.assert(
      fc.property(borders, fc.array(fc.nat(2), { minLength: 301, maxLength: 301 }), (cuts, by) => {
        const firsts = [0, ...cuts.toSorted((a, b) => a - b)];
        const slots = firsts.map((from, at) => ({
          first: from,
          last: (firsts[at + 1] ?? 16_384) - 1,
          shard: 1 + (by[at] ?? 0),
          // Neighbouring ranges always differ in the epoch, and often in the shard.
          epoch: 1 + (at % 5),
        }));
        const topology = { ...base, slots };
        const pieces = [...diffTopologyRecords(emptyTopology, topology)].map(
          ([name, text]): [string, string] => [name, text ?? ''],
        );
        expect(decodeTopology(pieces.toSorted(([a], [b]) => (a < b ? -1 : 1)))).to.deep.equal(
          topology,
        );
      }),
      { numRuns: cases(60) },
    );
  });
});
