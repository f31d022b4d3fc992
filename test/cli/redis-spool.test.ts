import { expect } from 'chai';
import { closeSync, existsSync, openSync, readdirSync } from 'node:fs';
import { appendToTemporaryFile, Spool } from '../../src/cli/redis/follow/spool.js';

describe('the queue of a following import', () => {
  const take = async (spool: Spool): Promise<string> => String((await spool.next()).value);

  it('limits the bytes that wait, and not those that have passed', async () => {
    const spool = new Spool(5);
    for (const text of ['first', 'again']) {
      spool.append(Buffer.from(text));
      expect(() => spool.append(Buffer.of(1))).to.throw(/more than 5 B of writes .*--queue-size/);
      expect(await take(spool)).to.equal(text);
    }
  });

  it('closes a file as soon as it has been read, which frees its space', async () => {
    const countOpenFiles = (): number => readdirSync('/dev/fd').length;
    const spool = new Spool(Infinity);
    spool.append(Buffer.alloc(100_000));
    await take(spool);
    // The queue reads in an immediate, so nothing else opens or closes a file between these two.
    const before = new Promise((resolve) => setImmediate(() => resolve(countOpenFiles())));
    await take(spool);
    expect(countOpenFiles() + 1).to.equal(await before);
  });

  it('names TMPDIR as the remedy for a full disk', function () {
    if (!existsSync('/dev/full')) return;
    const descriptor = openSync('/dev/full', 'w');
    try {
      expect(() => appendToTemporaryFile(descriptor, Buffer.of(1))).to.throw(
        /no space left on device.*the import is incomplete, so set TMPDIR/,
      );
    } finally {
      closeSync(descriptor);
    }
  });
});
