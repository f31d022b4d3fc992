import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { mock } from 'node:test';
import { DirectoryStore } from '../../src/backup/stores/store.js';

describe('listing a backup directory', () => {
  let store: DirectoryStore;
  beforeEach(() => {
    store = new DirectoryStore(fs.mkdtempSync(join(tmpdir(), 'quorate-listing-')));
  });
  afterEach(() => {
    mock.restoreAll();
    syncBuiltinESMExports();
    fs.rmSync(store.name, { recursive: true });
  });

  it("finds no points in an operator's file with the name log, but rejects a file as the location", async () => {
    const path = join(store.name, 'log');
    fs.writeFileSync(path, 'output of a cron job');
    expect((await store.list('log')).size).to.equal(0);
    for (const directory of ['', 'log'])
      await rejects(new DirectoryStore(path).list(directory), /ENOTDIR/);
  });

  it('has only a few calls to the file system in flight', async () => {
    for (let n = 0; n < 100; n++) fs.writeFileSync(join(store.name, String(n)), '');
    const { stat } = fs.promises;
    let inFlight = 0;
    mock.method(fs.promises, 'stat', (path: string) => {
      expect(++inFlight).to.be.at.most(16);
      return stat(path).finally(() => inFlight--);
    });
    syncBuiltinESMExports();
    expect((await store.list('')).size).to.equal(100);
  });
});
