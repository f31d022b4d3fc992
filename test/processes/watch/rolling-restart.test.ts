/** Tests that the watch history of three real nodes survives a rolling restart in which each needs a snapshot. */
import { expect } from 'chai';
import { randomBytes } from 'node:crypto';
import { pollUntil } from '../../../jepsen/shell.js';
import { KiB } from '../../../src/runtime/bytes.js';
import { QuorateClient } from '../../../src/client/index.js';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';
import { bytes } from '../support/fixture.js';

const prefix = '{config}/';
const serverOptions = { 'watch-retain': `${prefix}=7d,256`, 'log-kept-mib': 1 };

describe('a rolling restart of real nodes', function () {
  this.timeout(300_000);
  let cluster: TestCluster;
  let client: QuorateClient;

  before(async () => {
    cluster = await startCluster({ nodes: 3, shards: 1, serverOptions });
    client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 30_000 });
  });

  after(async () => {
    client.close();
    await cluster.close();
  });

  it('D572: keeps the history of a prefix, although other writes make each replica install a snapshot', async () => {
    const [covered, uncovered] = [client.watch({ prefix }), client.watch({ prefix: 'config/' })];
    for (const watch of [covered, uncovered]) {
      await watch.ready;
      watch.close();
    }
    expect([covered.isRetained, uncovered.isRetained]).to.deep.equal([true, false]);

    const bystander = client.watch({ prefix, strict: true });
    await bystander.ready;
    const value = randomBytes(256 * KiB);
    const expected: string[] = [];
    for (const { id, httpAddress } of cluster.nodes) {
      const get = async (path: string): Promise<Response> => fetch(`http://${httpAddress}/${path}`);
      await cluster.stop(id);
      for (let n = 0; n < 48; n++) {
        const key = `${prefix}${id}/${n}`;
        expected.push(key);
        await client.put({ key: bytes(key), value: value.subarray(0, 16 * KiB) });
        await client.put({ key: bytes('other'), value });
      }
      await cluster.restart(id);
      await pollUntil(60_000, async () => (await get('readyz')).ok);
      expect((await get('readyz')).status).to.equal(200);
      expect(await (await get('metrics')).text()).to.match(
        /^quorate_watch_retained_copied_bytes_total [1-9]/m,
      );
    }

    for (const watch of [
      bystander,
      client.watch({ prefix, resumeToken: covered.resumeToken, strict: true }),
    ]) {
      const seen: string[] = [];
      for await (const event of watch)
        if (
          seen.push(event.kind === 'put' ? Buffer.from(event.kv.key).toString() : event.kind) ===
          expected.length
        )
          break;
      expect(seen).to.deep.equal(expected);
    }
  });
});
