import { expect } from 'chai';
import fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { readCheckedJson, writeCheckedJson } from '../../../src/config/durable-file.js';
import { DiskStateFiles } from '../../../src/node/renewal/state-files.js';
import { RocksEngine } from '../../../storage/index.js';
import { get, put } from '../../storage/engine/engine-contract.js';

describe('the files of a data directory', () => {
  let directory = '';
  let files: DiskStateFiles;
  const locate = (...names: string[]): string => join(directory, 'state', ...names);
  const open = (...names: string[]): Promise<RocksEngine> =>
    RocksEngine.open({ directory: locate(...names), memoryBytesMax: 8 << 20 });

  async function readKey(...names: string[]): Promise<string | undefined> {
    const engine = await open(...names);
    return get(engine, 'key').finally(() => engine.close());
  }

  beforeEach(async () => {
    directory = fs.mkdtempSync(join(tmpdir(), 'quorate-renewal-'));
    files = new DiskStateFiles(directory);
    const engine = await open();
    await put(engine, { key: 'value' }, true);
    await engine.close();
  });
  afterEach(() => fs.rmSync(directory, { recursive: true }));

  it('D762: stay whole beside an empty state, until they are deleted', async () => {
    expect([files.readRenewedMs(), files.findReplacedMs()]).to.deep.equal([0, undefined]);
    await files.setAside(5);
    expect([await readKey(), await readKey('replaced-5')]).to.deep.equal([undefined, 'value']);
    expect(files.findReplacedMs()).to.equal(5);
    await files.deleteReplaced();
    expect([files.readRenewedMs(), files.findReplacedMs()]).to.deep.equal([5, undefined]);
  });

  it('D762: are all moved after a crash in the middle of the move', async () => {
    fs.mkdirSync(locate('replacing-5'));
    fs.renameSync(locate('CURRENT'), locate('replacing-5', 'CURRENT'));
    await files.finishMove();
    expect(files.readRenewedMs()).to.equal(5);
    expect([await readKey(), await readKey('replaced-5')]).to.deep.equal([undefined, 'value']);
  });

  it('never yield other JSON after a flipped bit, and suit the parser of earlier releases', () => {
    const [path, content] = [join(directory, 'identity.json'), { nodeId: 2, name: 'a' }];
    writeCheckedJson(path, JSON.stringify(content));
    const intact = fs.readFileSync(path);
    expect(JSON.parse(intact.toString())).to.deep.equal(content);
    for (let bit = 0; bit < 8 * intact.length; bit++) {
      fs.writeFileSync(
        path,
        intact.map((byte, at) => (at === bit >> 3 ? byte ^ (1 << (bit % 8)) : byte)),
      );
      let found: unknown = content;
      try {
        found = JSON.parse(readCheckedJson(path));
      } catch (error) {
        expect(String(error)).to.match(/SyntaxError|checksum/);
      }
      expect(found, `bit ${bit}`).to.deep.equal(content);
    }
    fs.writeFileSync(path, JSON.stringify(content));
    expect(JSON.parse(readCheckedJson(path))).to.deep.equal(content);
  });
});
