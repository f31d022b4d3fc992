import { expect } from 'chai';
import { groupId, replicaId } from '../../raft/index.js';
import { stateMachineKey, MemoryEngine, replicaPrefix } from '../../storage/index.js';
import { MetaMachine } from '../../src/meta/meta-machine.js';
import { encodeMetaCommand, type MetaCommand } from '../../src/meta/commands/schema.js';
import { diffTopologyRecords, decodeTopology } from '../../src/meta/topology/storage-format.js';
import { emptyTopology, parseTopology, type Topology } from '../../src/meta/topology/topology.js';
import { after, apply, clusterOf, firstNodes, initOf, reasonOf } from './clusters.js';

const versionOf = (command: MetaCommand): string | undefined =>
  /^\{"version":(\d+)/.exec(Buffer.from(encodeMetaCommand(command)).toString())?.[1];

const piecesOf = (topology: Topology): readonly (readonly [string, string])[] =>
  [...diffTopologyRecords(emptyTopology, topology)].map(([name, text]) => [name, text ?? '']);

const headOf = (topology: Topology): string => new Map(piecesOf(topology)).get('map/head') ?? '';

describe('D16: the cluster level (the feature version that all nodes must support)', () => {
  const old = clusterOf(3);
  const raised = after(old, { kind: 'setLevel', level: 4 });

  it('the cluster level never decreases', () => {
    expect([old.level, raised.level]).to.deep.equal([3, 4]);
    for (const level of [3, 4])
      expect(apply(raised, { kind: 'setLevel', level }).topology).to.equal(raised);
  });

  it('the cluster level is not serialised until it is raised', () => {
    expect(versionOf(initOf(firstNodes(3)))).to.equal('1');
    expect(headOf(old))
      .to.match(/^\{"format":1,/)
      .and.not.contain('level');
  });

  it('raising the level makes older releases halt, because they do not know its command version and header format', () => {
    expect(versionOf({ kind: 'setLevel', level: 4 })).to.equal('4');
    expect(versionOf(initOf(firstNodes(3), { level: 4 }))).to.equal('4');
    expect(headOf(raised)).to.match(/^\{"format":4,/);
  });

  it('the cluster level survives a restart and a snapshot, and defaults to 3', () => {
    expect(decodeTopology(piecesOf(raised)).level).to.equal(4);
    expect(decodeTopology(piecesOf(old)).level).to.equal(3);
    const { level: _, ...released } = old;
    expect(parseTopology(JSON.stringify(released)).level).to.equal(3);
  });

  it('the metadata state machine preserves stored records of unknown kinds, and includes them in snapshots', async () => {
    const engine = new MemoryEngine();
    const machine = new MetaMachine(engine, replicaPrefix(groupId(0), replicaId(1)));
    const batch = engine.batch();
    const key = stateMachineKey(replicaPrefix(groupId(0), replicaId(1)), 'later/1');
    batch.put(key, Buffer.from('no JSON'));
    await engine.write(batch, { sync: false });
    await machine.load();
    expect(machine.topology).to.deep.equal(emptyTopology);
    const { start, end } = machine.range;
    expect([Buffer.compare(start, key), Buffer.compare(key, end)]).to.deep.equal([-1, -1]);
  });

  it('the init command may set a level, and a retry without the level changes nothing', () => {
    const born = clusterOf(3, { level: 4 });
    expect(born).to.deep.equal({ ...old, level: 4 });
    expect(apply(born, initOf(firstNodes(3))).topology).to.equal(born);
  });
});

describe('a cluster bootstrapped for a restore', () => {
  const restoring = initOf(firstNodes(3), { level: 4, restoring: 'backup-1' });
  const born = after(emptyTopology, restoring);

  it('plans an owner for every slot, but starts its shards without slots and reserves a migration id for the import', () => {
    const plain = clusterOf(3, { level: 4 });
    expect(born.slots).to.deep.equal(plain.slots);
    expect(born.shards.flatMap(({ birthSlots }) => birthSlots)).to.deep.equal([]);
    expect(born.next).to.deep.equal({ ...plain.next, migration: 2 });
    expect(versionOf(restoring)).to.equal('4');
  });

  it('accepts a retry with the same backup, and rejects a different backup', () => {
    expect(apply(born, restoring).topology).to.equal(born);
    for (const other of [initOf(firstNodes(3)), { ...restoring, restoring: 'backup-2' }])
      expect(reasonOf(apply(born, other).result)).to.equal('initTwice');
  });

  it('D696: stores the name of its backup, but not at a level whose nodes could not read it', () => {
    const current = after(emptyTopology, { ...restoring, level: 7 });
    const stored = piecesOf(current).toSorted(([a], [b]) => (a < b ? -1 : 1));
    expect(decodeTopology(stored).restoredFrom).to.equal('backup-1');
    expect(headOf(after(emptyTopology, { ...restoring, level: 6 }))).not.to.include('restoredFrom');
  });
});
