import { expect } from 'chai';
import {
  groupId,
  createMembership,
  nodeId,
  replicaId,
  type SnapshotMeta,
} from '../../../raft/index.js';
import {
  MemoryEngine,
  putAppliedMarker,
  putInstalledMarker,
  putRestoringMarker,
  readAppliedMarker,
  readInstalledMarker,
  readRestoringMarker,
  replicaMarkerKey,
  replicaPrefix,
} from '../../../storage/index.js';

const prefix = replicaPrefix(groupId(7), replicaId(2));
const other = replicaPrefix(groupId(7), replicaId(3));
const snapshot: SnapshotMeta = {
  index: 2 ** 40,
  term: 12,
  membership: {
    index: 99,
    membership: createMembership([1, 2, 3].map((id) => ({ id: replicaId(id), node: nodeId(id) }))),
  },
};

async function written(
  fill: (batch: ReturnType<MemoryEngine['batch']>) => void,
): Promise<MemoryEngine> {
  const engine = new MemoryEngine();
  const batch = engine.batch();
  fill(batch);
  await engine.write(batch, { sync: true });
  return engine;
}

describe('the markers of a replica (stored records of its applied index and snapshot installation)', () => {
  it('start at applied index 0 and term 0, with no restore in progress', async () => {
    const engine = new MemoryEngine();
    expect(await readAppliedMarker(engine, prefix)).to.deep.equal({ index: 0, term: 0 });
    expect(await readRestoringMarker(engine, prefix)).to.equal(undefined);
    expect(await readInstalledMarker(engine, prefix)).to.equal(undefined);
  });

  it('reject an index above 2^53 instead of rounding it', async () => {
    const engine = await written((batch) => {
      batch.put(replicaMarkerKey(prefix, 'applied'), Buffer.alloc(17, 1));
    });
    expect(await readAppliedMarker(engine, prefix).catch(String)).to.include('not a safe integer');
  });

  it('are read back as written, separately for each replica', async () => {
    const engine = await written((batch) => {
      putAppliedMarker(batch, prefix, { index: Number.MAX_SAFE_INTEGER, term: 5 });
      putRestoringMarker(batch, prefix, snapshot);
    });
    expect(await readAppliedMarker(engine, prefix)).to.deep.equal({
      index: Number.MAX_SAFE_INTEGER,
      term: 5,
    });
    expect(await readRestoringMarker(engine, prefix)).to.deep.equal(snapshot);
    expect(await readAppliedMarker(engine, other)).to.deep.equal({ index: 0, term: 0 });
    expect(await readRestoringMarker(engine, other)).to.equal(undefined);
  });

  it('D15: are updated in one batch when a snapshot is installed, which removes the restoring marker', async () => {
    const engine = await written((batch) => putRestoringMarker(batch, prefix, snapshot));
    const batch = engine.batch();
    putInstalledMarker(batch, prefix, snapshot);
    await engine.write(batch, { sync: true });
    expect(await readRestoringMarker(engine, prefix)).to.equal(undefined);
    expect(await readInstalledMarker(engine, prefix)).to.deep.equal(snapshot);
    expect(await readAppliedMarker(engine, prefix)).to.deep.equal({
      index: snapshot.index,
      term: snapshot.term,
    });
  });

  it('D16: cause an error if their format version is unknown', async () => {
    for (const name of ['applied', 'restoring', 'installed']) {
      const engine = await written((batch) => {
        putAppliedMarker(batch, prefix, snapshot);
        putRestoringMarker(batch, prefix, snapshot);
      });
      const batch = engine.batch();
      batch.put(replicaMarkerKey(prefix, name), Buffer.from([200, ...Buffer.alloc(40)]));
      await engine.write(batch, { sync: true });
      const read = { applied: readAppliedMarker, restoring: readRestoringMarker }[name];
      const error = await (read ?? readInstalledMarker)(engine, prefix).then(
        () => undefined,
        (reason: unknown) => reason,
      );
      expect(String(error), name).to.match(/version/);
    }
  });
});
