import { expect } from 'chai';
import { removeActiveTimes } from '../../src/cli/kv/collection-steps.js';
import { readGroupRows, timeLocally, type PlainReply } from '../../src/cli/kv/stream-pages.js';

const toReply = (text: string): PlainReply => text.split(' ').map((word) => Buffer.from(word));

describe("the rows of a stream's consumers", () => {
  const groups = ['name g last-delivered-id 0-0'];
  const consumers = [
    'name polling idle 10 inactive 510',
    'name new idle 10 inactive -1',
    'name busy idle 10 inactive 10',
    'name old-server idle 10',
  ];
  const readRows = (): ReturnType<typeof readGroupRows> =>
    readGroupRows(
      timeLocally(([, subcommand]) =>
        Promise.resolve((subcommand === 'GROUPS' ? groups : consumers).map(toReply)),
      ),
      Buffer.from('s'),
    );

  it('include the active time only if it differs from the seen time', async () => {
    const times = (await readRows()).slice(1).map((row) => row.slice(3).map(Number));
    const seenMs = times[0]?.[0] ?? 0;
    expect(times).to.deep.equal([[seenMs, seenMs - 500], [seenMs, -1], [seenMs], [seenMs]]);
  });

  it('lose only the active time for an older cluster', async () => {
    const rows = await readRows();
    expect(removeActiveTimes(rows)).to.deep.equal(rows.map((row) => row.slice(0, 4)));
  });
});
