import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { openScan } from '../../../src/shard/export/backup-snapshot.js';
import { ContentChecksums } from '../../../src/shard/export/content-checksums.js';
import { slotOf } from '../../../src/slots/slot.js';
import { StateDamaged, type EngineScan } from '../../../storage/index.js';
import { bytes, put, session, write } from '../support/command-texts.js';
import { JournaledShard } from './journaled-shard.js';

describe('the content checksums of a snapshot', () => {
  const slot = slotOf(bytes('a'));
  let shard: JournaledShard;
  let sequence = 0;

  /** Each client gets a session record with the previous value, which has 4 KB. */
  async function writeWithSessions(clients: number): Promise<void> {
    const operation = put('a', 'x'.repeat(4000), { returnPrevious: true });
    sequence++;
    await shard.replica.write(
      Array.from({ length: clients }, (_, client) => write(operation, session(client, sequence))),
    );
  }

  function open(): ContentChecksums {
    const { machine } = shard.replica;
    return new ContentChecksums(machine.knownSlots(), machine.sessionChecksums);
  }

  beforeEach(async () => {
    shard = new JournaledShard();
    await writeWithSessions(2);
  });

  // Each call of `openSnapshot` compares the checksums with the records of a backup.
  it('exclude the session records, which are scanned once and in bounded steps', async () => {
    for (let n = 0; n < 3; n++) await writeWithSessions(200);
    await shard.openSnapshot();
    await writeWithSessions(3);
    expect(open().find(slot)).to.be.a('number');
    await shard.openSnapshot();
    await shard.restart();
    expect(open().find(slot)).to.equal(undefined);
    await shard.openSnapshot();
  });

  it('are right if sessions change between a snapshot and its scan', async () => {
    open();
    await writeWithSessions(3);
    const [checksums, scan] = [open(), await openScan(shard.replica.machine)];
    await writeWithSessions(4);
    await checksums.scanSessions(scan, shard.replica.prefix, () => true);
    await shard.openSnapshot();
  });

  it('stay unknown without time for the scan, and after a bad block', async () => {
    const { machine, prefix } = shard.replica;
    const damaged: EngineScan = {
      ...(await openScan(machine)),
      run: () => Promise.reject(new StateDamaged('a bad block')),
    };
    await open().scanSessions(damaged, prefix, () => false);
    await rejects(
      open().scanSessions(damaged, prefix, () => true),
      /bad block/,
    );
    await open().scanSessions(damaged, prefix, () => true);
    expect(open().find(slot)).to.equal(undefined);
  });
});
