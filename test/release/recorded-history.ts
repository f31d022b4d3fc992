/** Writes and checks the watch history that a recorded release has kept on disk. */
import { expect } from 'chai';
import { connect } from '../../src/client/index.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { withRedis } from './recorded-redis.js';

/** The keys share a slot, so that their events have one order. */
const prefix = '{history}/';
/** A node that starts without this rule deletes its history. */
export const historyFlags = { 'watch-retain': `${prefix}=365d,16` };

/** The history holds only the changed bytes of a string in chunks, such as this one. */
const longText = 'in chunks '.repeat(10_000);

/** Changes some keys, and returns a resume token from before those changes. */
export async function writeHistory(cluster: LocalCluster): Promise<string> {
  const kv = connect({ endpoints: cluster.endpoints });
  try {
    const watch = kv.watch({ prefix });
    await watch.ready;
    await kv.put(`${prefix}start`, '');
    const resumeToken = (await watch[Symbol.asyncIterator]().next()).value?.resumeToken;
    if (resumeToken === undefined) throw new Error('the watch has sent no resume token');
    await kv.put(`${prefix}short`, 'old');
    await kv.put(`${prefix}short`, 'new');
    await kv.delete(`${prefix}short`);
    await withRedis(cluster, async (redis) => {
      for (const text of [longText, 'a', 'b']) await redis.append(`${prefix}long`, text);
    });
    return resumeToken;
  } finally {
    kv.close();
  }
}

export async function expectHistory(cluster: LocalCluster, resumeToken: string): Promise<void> {
  const expected = [
    { kind: 'put', key: `${prefix}short`, value: 'old' },
    { kind: 'put', key: `${prefix}short`, value: 'new' },
    { kind: 'delete', key: `${prefix}short` },
    ...['', 'a', 'ab'].map((end) => ({ kind: 'put', key: `${prefix}long`, value: longText + end })),
  ];
  const kv = connect({ endpoints: cluster.endpoints });
  try {
    const events = kv.watch({ prefix, resumeToken, strict: true })[Symbol.asyncIterator]();
    for (const event of expected) expect((await events.next()).value).to.include(event);
  } finally {
    kv.close();
  }
}
