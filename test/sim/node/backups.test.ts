import { expect } from 'chai';
import { Backups, planOfBackups, type BackupTally } from './backups.js';
import { runNodeScript } from './node-sim.js';

describe('backups of a live cluster', () => {
  it('are causally consistent across shards while leaders change, and hash slots and individually placed keys move between shards', async function () {
    this.timeout(600_000);
    const tally: BackupTally = { taken: 0, refused: 0, writes: 0, pins: 0, increments: 0 };
    const wanted = 12;
    const { failure, coverage } = await runNodeScript(
      planOfBackups(4),
      (world, operator) => new Backups(world, operator, tally, wanted),
    );
    expect(failure).to.equal(undefined);
    expect(tally.taken).to.equal(wanted);
    expect(tally.writes, 'writes').to.be.greaterThan(200);
    expect(tally.pins, 'pins in backups').to.be.greaterThan(0);
    expect(tally.increments, 'increments').to.be.greaterThan(5);
    expect(coverage['migration done'], 'migrations').to.be.greaterThan(5);
  });
});
